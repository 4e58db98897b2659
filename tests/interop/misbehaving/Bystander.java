import java.time.Instant;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.BooleanSupplier;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.cache.TreeCache;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.state.SessionConnectionStateErrorPolicy;
import org.apache.curator.retry.RetryForever;

/**
 * A well-behaved Curator application. It leads one latch and watches one node throughout, and keeps trying a lock, an
 * election and a cache, each time in a new session. Prints "PROBE ok" or "PROBE failed: CAUSE" after each attempt.
 *
 * <p>Usage: Bystander CONNECT_STRING PATIENCE_SECONDS
 */
@SuppressWarnings("deprecation") // TreeCache, which many applications still use
public class Bystander {
    private static final int SESSION_TIMEOUT_MS = 30_000;
    private static final int CACHED_NODES = 300;
    private static String connectString;
    private static int patienceSeconds;

    interface Probe {
        void attempt(CuratorFramework client, int number) throws Exception;
    }

    static CuratorFramework connect() {
        CuratorFramework client = CuratorFrameworkFactory.builder()
                .connectString(connectString)
                .ensembleTracker(false)
                .sessionTimeoutMs(SESSION_TIMEOUT_MS)
                .retryPolicy(new RetryForever(100))
                .connectionStateErrorPolicy(new SessionConnectionStateErrorPolicy())
                .build();
        // A latch reports such an error only by never leading.
        client.getUnhandledErrorListenable().addListener((message, error) -> System.err.println(Instant.now() + " " + message + ": " + error));
        client.start();
        return client;
    }

    static void await(String what, BooleanSupplier condition) throws Exception {
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(patienceSeconds);
        while (!condition.getAsBoolean()) {
            if (System.nanoTime() - deadline > 0) {
                throw new TimeoutException("not within " + patienceSeconds + " s: " + what);
            }
            Thread.sleep(50);
        }
    }

    static void lock(CuratorFramework client, int number) throws Exception {
        InterProcessMutex mutex = new InterProcessMutex(client, "/curator-locks/" + number);
        if (!mutex.acquire(patienceSeconds, TimeUnit.SECONDS)) {
            throw new TimeoutException("a free lock was not acquired");
        }
        mutex.release();
    }

    static void election(CuratorFramework client, int number) throws Exception {
        String path = "/curator-elections/" + number;
        try (LeaderLatch second = new LeaderLatch(client, path)) {
            try (LeaderLatch first = new LeaderLatch(client, path)) {
                first.start();
                await("the only candidate leads", first::hasLeadership);
                second.start();
                await("the second candidate has joined", () -> second.getOurPath() != null);
                // Lets it set its watch.
                Thread.sleep(200);
            }
            await("the second candidate takes over", second::hasLeadership);
        }
    }

    static void cache(CuratorFramework client, int number) throws Exception {
        try (TreeCache cache = new TreeCache(client, "/catalog").start()) {
            await("a TreeCache has all " + CACHED_NODES + " nodes", () -> {
                var children = cache.getCurrentChildren("/catalog");
                return children != null && children.size() == CACHED_NODES;
            });
        }
    }

    static void repeat(String name, Probe probe) {
        new Thread(() -> {
            for (int number = 0; ; number++) {
                try (CuratorFramework client = connect()) {
                    Thread.sleep(1000);
                    long began = System.nanoTime();
                    probe.attempt(client, number);
                    long seconds = TimeUnit.NANOSECONDS.toSeconds(System.nanoTime() - began);
                    if (seconds > patienceSeconds) {
                        throw new TimeoutException("took " + seconds + " s");
                    }
                    System.out.println(name + " ok");
                } catch (Exception failure) {
                    System.out.println(name + " failed: " + failure);
                }
            }
        }).start();
    }

    public static void main(String[] args) throws Exception {
        connectString = args[0];
        patienceSeconds = Integer.parseInt(args[1]);
        CuratorFramework client = connect();
        for (int number = 0; number < CACHED_NODES; number++) {
            client.create().creatingParentsIfNeeded().forPath("/catalog/" + number);
        }
        LeaderLatch latch = new LeaderLatch(client, "/latch");
        latch.start();
        latch.await();
        String node = latch.getOurPath();
        client.create().forPath("/signal", new byte[1]);
        TreeCache signal = new TreeCache(client, "/signal").start();
        repeat("curator-watch", (writer, number) -> {
            writer.setData().forPath("/signal", new byte[] {(byte) number});
            await("the watch of a long-lived session fires", () -> signal.getCurrentData("/signal").getData()[0] == (byte) number);
        });
        repeat("curator-lock", Bystander::lock);
        repeat("curator-election", Bystander::election);
        repeat("curator-cache", Bystander::cache);
        while (latch.hasLeadership() && node.equals(latch.getOurPath())) {
            System.out.println("curator-latch ok");
            Thread.sleep(500);
        }
        System.out.println("curator-latch failed: the leader lost its node");
    }
}
