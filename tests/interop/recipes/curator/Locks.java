import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.leader.LeaderSelector;
import org.apache.curator.framework.recipes.leader.LeaderSelectorListenerAdapter;
import org.apache.curator.framework.recipes.leader.Participant;
import org.apache.curator.framework.recipes.locks.InterProcessLock;
import org.apache.curator.framework.recipes.locks.InterProcessMultiLock;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.recipes.locks.InterProcessReadWriteLock;
import org.apache.curator.framework.recipes.locks.InterProcessSemaphoreMutex;
import org.apache.curator.framework.recipes.locks.InterProcessSemaphoreV2;
import org.apache.curator.framework.recipes.locks.Lease;
import org.apache.curator.framework.recipes.locks.Revoker;
import org.apache.zookeeper.CreateMode;

/** Everything that is held: locks, leases, leadership. */
final class Locks {
    private Locks() {
    }

    static CuratorPeer.Thing make(CuratorFramework client, String kind, String[] args) {
        switch (kind) {
            case "lock":
            case "revocable":
                return new Mutex(client, args[0], kind.equals("revocable"));
            case "read":
                return new ReadWrite(client, args[0], false);
            case "write":
                return new ReadWrite(client, args[0], true);
            case "semaphore":
                return new Semaphore(client, args[0], Integer.parseInt(args[1]));
            case "semaphore-mutex":
                return new Plain(client, new InterProcessSemaphoreMutex(client, args[0]));
            case "multi-lock":
                return new Plain(client, new InterProcessMultiLock(client, Arrays.asList(args)));
            case "latch":
                return new Latch(client, args[0], args[1]);
            case "election":
                return new Selector(client, args[0], args[1]);
            default:
                return null;
        }
    }

    private abstract static class Holder implements CuratorPeer.Thing {
        final CuratorFramework client;

        Holder(CuratorFramework client) {
            this.client = client;
        }

        /** Whether it was acquired in time. */
        abstract boolean acquire(long ms) throws Exception;

        abstract void release() throws Exception;

        @Override
        public Object call(String method, String[] args) throws Exception {
            switch (method) {
                case "acquire":
                    return acquire(Long.parseLong(args[0]));
                case "release":
                    release();
                    return null;
                case "cycles":
                    return cycles(Integer.parseInt(args[0]), args[1], args[2], Integer.parseInt(args[3]));
                default:
                    throw CuratorPeer.unknown(method);
            }
        }

        /** Acquires and releases; in between, a node in `dir` shows to everybody else who is inside. */
        private Object cycles(int count, String dir, String mark, int most) throws Exception {
            int overlaps = 0;
            for (int i = 0; i < count; i++) {
                if (!acquire(60_000)) {
                    throw new IllegalStateException("not acquired within 60 s");
                }
                String inside = client.create().withMode(CreateMode.EPHEMERAL_SEQUENTIAL).forPath(dir + "/" + mark);
                List<String> all = client.getChildren().forPath(dir);
                boolean alone = mark.startsWith("s") && all.stream().noneMatch(name -> name.startsWith("x"));
                if (all.size() > (alone ? most : 1)) {
                    overlaps++;
                }
                client.delete().forPath(inside);
                release();
            }
            return Map.of("cycles", count, "overlaps", overlaps);
        }
    }

    private static final class Plain extends Holder {
        private final InterProcessLock lock;

        Plain(CuratorFramework client, InterProcessLock lock) {
            super(client);
            this.lock = lock;
        }

        @Override
        boolean acquire(long ms) throws Exception {
            return lock.acquire(ms, TimeUnit.MILLISECONDS);
        }

        @Override
        void release() throws Exception {
            lock.release();
        }
    }

    private static final class Mutex extends Holder {
        private final String path;
        private final InterProcessMutex lock;
        private final CountDownLatch revoked = new CountDownLatch(1);

        Mutex(CuratorFramework client, String path, boolean revocable) {
            super(client);
            this.path = path;
            lock = new InterProcessMutex(client, path);
            if (revocable) {
                lock.makeRevocable(forLock -> revoked.countDown());
            }
        }

        @Override
        boolean acquire(long ms) throws Exception {
            return lock.acquire(ms, TimeUnit.MILLISECONDS);
        }

        @Override
        void release() throws Exception {
            lock.release();
        }

        @Override
        public Object call(String method, String[] args) throws Exception {
            switch (method) {
                case "contenders":
                    return lock.getParticipantNodes().stream()
                            .map(node -> node.substring(node.lastIndexOf('/') + 1)).collect(Collectors.toList());
                case "revoke":
                    Revoker.attemptRevoke(client, lock.getParticipantNodes().iterator().next());
                    return null;
                case "revoked":
                    return revoked.await(Long.parseLong(args[0]), TimeUnit.MILLISECONDS);
                default:
                    return super.call(method, args);
            }
        }
    }

    private static final class ReadWrite extends Holder {
        private final InterProcessReadWriteLock lock;
        private InterProcessMutex side;

        ReadWrite(CuratorFramework client, String path, boolean write) {
            super(client);
            lock = new InterProcessReadWriteLock(client, path);
            side = write ? lock.writeLock() : lock.readLock();
        }

        @Override
        boolean acquire(long ms) throws Exception {
            return side.acquire(ms, TimeUnit.MILLISECONDS);
        }

        @Override
        void release() throws Exception {
            side.release();
        }

        @Override
        public Object call(String method, String[] args) throws Exception {
            if (!method.equals("downgrade")) {
                return super.call(method, args);
            }
            lock.readLock().acquire();
            side.release();
            side = lock.readLock();
            return null;
        }
    }

    private static final class Semaphore extends Holder {
        private final InterProcessSemaphoreV2 semaphore;
        private Lease lease;

        Semaphore(CuratorFramework client, String path, int most) {
            super(client);
            semaphore = new InterProcessSemaphoreV2(client, path, most);
        }

        @Override
        boolean acquire(long ms) throws Exception {
            lease = semaphore.acquire(ms, TimeUnit.MILLISECONDS);
            return lease != null;
        }

        @Override
        void release() {
            semaphore.returnLease(lease);
        }
    }

    /** In the election from the first `acquire` that is not in vain to `release`. */
    private static final class Latch extends Holder {
        private final String path;
        private final String id;
        private LeaderLatch latch;

        Latch(CuratorFramework client, String path, String id) {
            super(client);
            this.path = path;
            this.id = id;
        }

        @Override
        boolean acquire(long ms) throws Exception {
            latch = new LeaderLatch(client, path, id);
            latch.start();
            boolean leads = latch.await(ms, TimeUnit.MILLISECONDS);
            if (!leads) {
                release();
            }
            return leads;
        }

        @Override
        void release() throws Exception {
            latch.close();
        }

        @Override
        public Object call(String method, String[] args) throws Exception {
            if (!method.equals("contenders")) {
                return super.call(method, args);
            }
            return new LeaderLatch(client, path, "").getParticipants().stream().map(Participant::getId)
                    .collect(Collectors.toList());
        }
    }

    private static final class Selector extends Holder {
        private final String path;
        private final String id;
        private LeaderSelector selector;
        private CountDownLatch leads;
        private CountDownLatch over;

        Selector(CuratorFramework client, String path, String id) {
            super(client);
            this.path = path;
            this.id = id;
        }

        @Override
        boolean acquire(long ms) throws Exception {
            CountDownLatch begun = leads = new CountDownLatch(1);
            CountDownLatch ended = over = new CountDownLatch(1);
            selector = new LeaderSelector(client, path, new LeaderSelectorListenerAdapter() {
                @Override
                public void takeLeadership(CuratorFramework ours) throws Exception {
                    begun.countDown();
                    ended.await();
                }
            });
            selector.setId(id);
            selector.start();
            boolean led = leads.await(ms, TimeUnit.MILLISECONDS);
            if (!led) {
                release();
            }
            return led;
        }

        @Override
        void release() throws Exception {
            over.countDown();
            selector.close();
        }

        @Override
        public Object call(String method, String[] args) throws Exception {
            if (!method.equals("contenders")) {
                return super.call(method, args);
            }
            return new LeaderSelector(client, path, new LeaderSelectorListenerAdapter() {
                @Override
                public void takeLeadership(CuratorFramework ours) {
                }
            }).getParticipants().stream().map(Participant::getId).collect(Collectors.toList());
        }
    }
}
