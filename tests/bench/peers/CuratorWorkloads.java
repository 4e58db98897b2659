import java.io.BufferedReader;
import java.io.Closeable;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.BooleanSupplier;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.api.transaction.CuratorOp;
import org.apache.curator.framework.recipes.atomic.*;
import org.apache.curator.framework.recipes.barriers.*;
import org.apache.curator.framework.recipes.cache.CuratorCache;
import org.apache.curator.framework.recipes.cache.CuratorCacheListener;
import org.apache.curator.framework.recipes.leader.*;
import org.apache.curator.framework.recipes.locks.*;
import org.apache.curator.framework.recipes.nodes.*;
import org.apache.curator.framework.recipes.queue.*;
import org.apache.curator.framework.recipes.shared.SharedCount;
import org.apache.curator.framework.state.ConnectionState;
import org.apache.curator.retry.ExponentialBackoffRetry;
import org.apache.curator.retry.RetryNTimes;
import org.apache.curator.x.discovery.*;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.KeeperException;
import org.apache.zookeeper.data.Stat;

/** Runs the workloads of tests/bench/recipes with Curator. recipes.py describes the commands, and recipe_workloads the steps. */
public final class CuratorWorkloads {
    private static final int PRODUCERS = 3, PUTS = 10, BATCH = 500, PICKS = 1000, PATIENCE_MS = 30_000;

    private final String row, address, path;
    private final int sessions, size, holdMs, lengthMs;
    private final Queue<Thread> threads = new ConcurrentLinkedQueue<>();
    private final Queue<Closeable> resources = new ConcurrentLinkedQueue<>();
    private final Queue<CuratorFramework> clients = new ConcurrentLinkedQueue<>();
    private final CountDownLatch finished = new CountDownLatch(1);
    private final List<Long> latencies = new ArrayList<>();
    private final AtomicInteger holders = new AtomicInteger();
    private final AtomicLong numbers = new AtomicLong();
    private final Set<Long> seen = ConcurrentHashMap.newKeySet();
    private final Semaphore credits = new Semaphore(0);
    private final CyclicBarrier barrier;
    private long warmUp, start, operations;

    interface Step { void run() throws Exception; }

    interface Operation { CuratorOp at(int n) throws Exception; }

    interface Put { void put(long number) throws Exception; }

    public static void main(String[] args) throws Exception {
        // Curator reports the interruptions at the end of a measurement.
        java.util.logging.LogManager.getLogManager().reset();
        var lines = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = lines.readLine()) != null; ) {
            new CuratorWorkloads(line.split(" ")).measure();
            System.out.println("done");
        }
        System.exit(0);
    }

    private CuratorWorkloads(String[] words) {
        row = words[0].substring(words[0].indexOf('/') + 1);
        address = words[1];
        path = words[2];
        sessions = Integer.parseInt(words[3]);
        size = Integer.parseInt(words[4]);
        holdMs = Integer.parseInt(words[5]);
        lengthMs = Integer.parseInt(words[6]);
        barrier = new CyclicBarrier(sessions);
    }

    private void measure() throws Exception {
        var connected = new ArrayList<CuratorFramework>();
        while (connected.size() < sessions) {
            connected.add(connect());
        }
        for (int i = 0; i < sessions; i++) {
            int index = i;
            spawn(() -> work(connected.get(index), index));
        }
        finished.await(lengthMs + PATIENCE_MS, TimeUnit.MILLISECONDS);
        synchronized (this) {
            if (!isOver()) {
                finished.countDown();
                System.out.println((start == 0 ? "begun\n" : "") + "0 1 0");
            }
        }
        threads.forEach(Thread::interrupt);
        for (var resource : resources) {
            resource.close();
        }
        clients.parallelStream().forEach(CuratorFramework::close);
    }

    private void work(CuratorFramework zk, int index) throws Exception {
        String id = "" + index, own = path + "/" + id;
        switch (row) {
            case "lock", "single-node-lock" -> takeTurns(new InterProcessMutex(zk, path + "/one"), 1, 1);
            case "lock-alone" -> takeTurns(new InterProcessMutex(zk, own), 1, sessions);
            case "multi-lock" -> takeTurns(new InterProcessMultiLock(zk, List.of(path + "/a", path + "/b")), 1, 1);
            case "rw-lock" -> {
                var lock = new InterProcessReadWriteLock(zk, path);
                takeTurns(index % 3 == 0 ? lock.writeLock() : lock.readLock(), index % 3 == 0 ? sessions : 1, sessions);
            }
            case "semaphore" -> {
                var semaphore = new InterProcessSemaphoreV2(zk, path, size);
                repeat(1, () -> {
                    var lease = semaphore.acquire();
                    hold(1, size);
                    lease.close();
                });
            }
            case "semaphore-mutex" -> takeTurns(new InterProcessSemaphoreMutex(zk, path), 1, 1);
            case "latch" -> repeat(1, () -> {
                try (var latch = new LeaderLatch(zk, path, id)) {
                    latch.start();
                    latch.await();
                    hold(1, 1);
                }
            });
            case "election" -> elect(zk);
            case "barrier" -> repeat(1, () -> {
                var gate = new DistributedBarrier(zk, path);
                if (index == 0) gate.setBarrier();
                barrier.await();
                if (index == 0) {
                    Thread.sleep(holdMs);
                    gate.removeBarrier();
                }
                gate.waitOnBarrier();
                barrier.await();
            });
            case "double-barrier" -> {
                var round = new AtomicLong();
                repeat(1, () -> {
                    var gate = new DistributedDoubleBarrier(zk, path + "/" + round.incrementAndGet(), sessions);
                    gate.enter();
                    Thread.sleep(holdMs);
                    gate.leave();
                });
            }
            case "atomic-long", "atomic-long-tasks", "cached-long" -> count(zk);
            case "shared-count" -> {
                var count = keep(new SharedCount(zk, path, 0));
                count.start();
                repeat(1, () -> {
                    var before = count.getVersionedValue();
                    while (!count.trySetCount(before, before.getValue() + 1)) {
                        before = count.getVersionedValue();
                    }
                    unique(before.getValue());
                });
            }
            case "ids" -> repeat(1, () -> {
                var node = zk.create().creatingParentsIfNeeded().withMode(CreateMode.EPHEMERAL_SEQUENTIAL).forPath(path + "/id-");
                zk.delete().inBackground().forPath(node);
                unique(Long.parseLong(node.substring(node.length() - 10)));
            });
            case "stm" -> transact(zk, index);
            case "work-queue", "work-queue-idle" -> workQueue(zk, index < PRODUCERS);
            case "fifo", "fifo-idle" -> {
                var queue = new SimpleDistributedQueue(zk, path);
                begin(index < PRODUCERS, number -> queue.offer(bytes(number)));
                if (index >= PRODUCERS) repeat(1, () -> consume(ByteBuffer.wrap(queue.take()).getLong()));
            }
            case "config" -> config(zk, index);
            case "tree-load", "tree-burst", "tree-expiry" -> tree(zk);
            case "node" -> repeat(1, () -> {
                try (var node = new PersistentNode(zk, CreateMode.EPHEMERAL, false, own, new byte[0])) {
                    node.start();
                    node.waitForInitialCreate(1, TimeUnit.MINUTES);
                }
            });
            case "ttl-node" -> repeat(1, () -> {
                try (var node = new PersistentTtlNode(zk, own, 60_000, new byte[0])) {
                    node.start();
                    node.waitForInitialCreate(1, TimeUnit.MINUTES);
                }
            });
            case "group" -> repeat(1, () -> {
                try (var member = new GroupMember(zk, path, id)) {
                    // Its own list always has the member, so only the server tells that it has joined.
                    var joined = new CountDownLatch(1);
                    boolean exists = zk.checkExists().usingWatcher((org.apache.zookeeper.Watcher) _ -> joined.countDown()).forPath(own) != null;
                    member.start();
                    if (!exists) joined.await();
                }
            });
            case "register", "pick" -> discover(zk, id);
            default -> throw new IllegalArgumentException("unknown row " + row);
        }
    }

    private void takeTurns(InterProcessLock lock, int share, int most) throws Exception {
        repeat(1, () -> {
            lock.acquire();
            hold(share, most);
            lock.release();
        });
    }

    private void elect(CuratorFramework zk) {
        var last = new AtomicLong(System.nanoTime());
        var selector = keep(new LeaderSelector(zk, path, new LeaderSelectorListenerAdapter() {
            @Override
            public void takeLeadership(CuratorFramework client) throws Exception {
                hold(1, 1);
                record(last.getAndSet(System.nanoTime()), 1);
            }
        }));
        selector.autoRequeue();
        selector.start();
    }

    private void count(CuratorFramework zk) throws Exception {
        // Short waits give it the most increments.
        var number = new DistributedAtomicLong(zk, path, new ExponentialBackoffRetry(1, 29, 20));
        if (row.equals("cached-long")) {
            var cached = new CachedAtomicLong(number, 100);
            repeat(1, () -> unique(succeed(cached::next)));
        }
        for (int task = 0; task < size; task++) {
            spawn(() -> repeat(1, () -> unique(succeed(number::increment))));
        }
    }

    private static long succeed(Callable<AtomicValue<Long>> change) throws Exception {
        while (true) {
            var value = change.call();
            if (value.succeeded()) return value.postValue();
        }
    }

    /** Curator has no such recipe, so this is what its user writes: reads, and a transaction that checks their versions. */
    private void transact(CuratorFramework zk, int index) throws Exception {
        var paths = List.of(path + "/a", path + "/b");
        for (var node : index == 0 ? paths : List.<String>of()) {
            zk.create().creatingParentsIfNeeded().forPath(node, bytes(0));
        }
        barrier.await();
        repeat(1, () -> {
            while (true) {
                var writes = new ArrayList<CuratorOp>();
                long count = 0;
                for (var node : paths) {
                    var stat = new Stat();
                    count = ByteBuffer.wrap(zk.getData().storingStatIn(stat).forPath(node)).getLong() + 1;
                    writes.add(zk.transactionOp().setData().withVersion(stat.getVersion()).forPath(node, bytes(count)));
                }
                try {
                    zk.transaction().forOperations(writes);
                    unique(count);
                    return;
                } catch (KeeperException.BadVersionException conflict) {
                    Thread.sleep(ThreadLocalRandom.current().nextInt(10));
                }
            }
        });
    }

    private void workQueue(CuratorFramework zk, boolean isProducer) throws Exception {
        var last = new AtomicLong();
        var consumer = new QueueConsumer<Long>() {
            @Override
            public void consumeMessage(Long number) throws Exception {
                consume(number);
                record(last.getAndSet(System.nanoTime()), 1);
            }

            @Override
            public void stateChanged(CuratorFramework client, ConnectionState state) {}
        };
        var serializer = new QueueSerializer<Long>() {
            @Override
            public byte[] serialize(Long number) { return bytes(number); }

            @Override
            public Long deserialize(byte[] data) { return ByteBuffer.wrap(data).getLong(); }
        };
        var builder = QueueBuilder.builder(zk, isProducer ? null : consumer, serializer, path);
        var queue = keep(builder.lockPath(path + "-locks").putInBackground(false).buildQueue());
        if (isProducer) queue.start();
        begin(isProducer, queue::put);
        last.set(System.nanoTime());
        if (!isProducer) queue.start();
    }

    private void begin(boolean isProducer, Put put) throws Exception {
        for (int n = 0; isProducer && n < Math.ceilDiv(size, PRODUCERS); n++) {
            put.put(numbers.getAndIncrement());
        }
        barrier.await();
        for (int n = 0; isProducer && n < PUTS; n++) {
            spawn(() -> {
                while (true) {
                    credits.acquire();
                    put.put(numbers.getAndIncrement());
                }
            });
        }
    }

    private void consume(long number) throws Exception {
        unique(number);
        Thread.sleep(holdMs);
        credits.release();
    }

    private void config(CuratorFramework zk, int index) throws Exception {
        if (index == 0) zk.create().forPath(path);
        barrier.await();
        var cache = keep(load(zk, CuratorCache.Options.SINGLE_NODE_CACHE));
        if (index > 0) cache.listenable().addListener(CuratorCacheListener.builder().forChanges((_, _) -> credits.release()).build());
        barrier.await();
        if (index == 0) repeat(1, () -> {
            zk.setData().forPath(path, bytes(numbers.getAndIncrement()));
            credits.acquire(sessions - 1);
        });
    }

    private void tree(CuratorFramework zk) throws Exception {
        int changes = size * 3 / 40;
        zk.create().forPath(path);
        write(zk, size, n -> zk.transactionOp().create().forPath(path + "/" + n, new byte[1]));
        if (row.equals("tree-load")) {
            repeat(size, () -> {
                try (var cache = load(zk)) {
                    if (cache.size() != size + 1) throw new IllegalStateException("the cache lacks nodes");
                }
            });
        }
        var cache = keep(load(zk));
        if (row.equals("tree-burst")) {
            var writer = connect();
            repeat(changes, () -> {
                byte[] data = (numbers.getAndIncrement() + "+").getBytes();
                write(writer, changes, n -> writer.transactionOp().setData().forPath(path + "/" + n, data));
                for (int n = 0; n < changes; n++) {
                    var node = path + "/" + n;
                    until(() -> Arrays.equals(cache.get(node).orElseThrow().getData(), data));
                }
            });
        }
        repeat(2 * changes, () -> {
            try (var owner = connect()) {
                write(owner, changes, n -> owner.transactionOp().create().withMode(CreateMode.EPHEMERAL).forPath(path + "/e" + n, new byte[0]));
                until(() -> cache.size() == size + 1 + changes);
            }
            until(() -> cache.size() == size + 1);
        });
    }

    private CuratorCache load(CuratorFramework zk, CuratorCache.Options... options) throws Exception {
        var loaded = new CountDownLatch(1);
        var cache = CuratorCache.build(zk, path, options);
        cache.listenable().addListener(CuratorCacheListener.builder().forInitialized(loaded::countDown).build());
        cache.start();
        loaded.await();
        return cache;
    }

    private static void write(CuratorFramework zk, int count, Operation operation) throws Exception {
        for (int first = 0; first < count; first += BATCH) {
            var batch = new ArrayList<CuratorOp>();
            for (int n = first; n < Math.min(count, first + BATCH); n++) {
                batch.add(operation.at(n));
            }
            zk.transaction().forOperations(batch);
        }
    }

    private static void until(BooleanSupplier isReached) throws Exception {
        while (!isReached.getAsBoolean()) {
            Thread.sleep(1);
        }
    }

    private void discover(CuratorFramework zk, String id) throws Exception {
        var discovery = ServiceDiscoveryBuilder.builder(Void.class).client(zk).basePath(path).build();
        discovery.start();
        if (row.equals("register")) {
            repeat(1, () -> {
                discovery.registerService(instance(id));
                discovery.unregisterService(instance(id));
            });
        }
        for (int n = 0; n < size; n++) {
            discovery.registerService(instance("" + n));
        }
        var provider = keep(discovery.serviceProviderBuilder().serviceName("shop").build());
        provider.start();
        repeat(PICKS, () -> {
            for (int n = 0; n < PICKS; n++) {
                provider.getInstance().getId();
            }
        });
    }

    private static ServiceInstance<Void> instance(String id) {
        return new ServiceInstance<>("shop", id, "10.0.0.7", 8080, null, null, 0, ServiceType.DYNAMIC, null);
    }

    private CuratorFramework connect() throws Exception {
        var zk = CuratorFrameworkFactory.newClient(address, 60_000, 20_000, new RetryNTimes(3, 50));
        zk.start();
        clients.add(zk);
        zk.blockUntilConnected();
        return zk;
    }

    private <T extends Closeable> T keep(T resource) {
        resources.add(resource);
        return resource;
    }

    private void spawn(Step work) {
        threads.add(Thread.ofPlatform().daemon().start(() -> {
            try {
                work.run();
            } catch (Exception error) {
                fail(error);
            }
        }));
    }

    /** The workers are interrupted at the end, so only an earlier error counts. */
    private void fail(Exception error) {
        if (!isOver()) {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
    }

    private boolean isOver() {
        return finished.getCount() == 0;
    }

    /** Never returns normally. */
    private void repeat(int count, Step step) throws Exception {
        while (!isOver()) {
            long began = System.nanoTime();
            step.run();
            record(began, count);
        }
        throw new InterruptedException();
    }

    private synchronized void record(long began, int count) {
        long now = System.nanoTime();
        if (isOver()) return;
        if (start == 0) {
            if (++warmUp >= sessions) {
                start = now;
                System.out.println("begun");
            }
            return;
        }
        operations += count;
        latencies.add(now - began);
        if (now - start >= lengthMs * 1_000_000L) {
            Collections.sort(latencies);
            System.out.println(operations + " " + (now - start) / 1000 + " " + latencies.get(latencies.size() * 99 / 100) / 1000);
            finished.countDown();
        }
    }

    private void hold(int share, int most) throws Exception {
        if (holders.addAndGet(share) > most) fail(new IllegalStateException(row + " has too many holders"));
        if (holdMs > 0) Thread.sleep(holdMs);
        holders.addAndGet(-share);
    }

    private void unique(long number) {
        if (!seen.add(number)) fail(new IllegalStateException(row + " repeats " + number));
    }

    private static byte[] bytes(long number) {
        return ByteBuffer.allocate(8).putLong(number).array();
    }
}
