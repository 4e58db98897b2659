import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.leader.LeaderLatchListener;
import org.apache.curator.framework.state.ConnectionState;
import org.apache.curator.retry.RetryNTimes;
import org.apache.zookeeper.AddWatchMode;
import org.apache.zookeeper.WatchedEvent;
import org.apache.zookeeper.Watcher;
import org.apache.zookeeper.ZooKeeper;

/**
 * A plain Java client and a Curator client on each server. counters.py describes the protocol.
 *
 * <p>Usage: CounterClients SESSION_TIMEOUT_MS ID=ADDRESS...
 */
public class CounterClients {
    static final byte[] DATA = new byte[100];
    static volatile boolean stopping;

    abstract static class Counter extends Thread {
        final String path;
        final CountDownLatch connected = new CountDownLatch(1);
        final AtomicInteger acknowledged = new AtomicInteger();
        final AtomicInteger errors = new AtomicInteger();
        final AtomicInteger stateChanges = new AtomicInteger();
        final AtomicInteger events = new AtomicInteger();
        final AtomicInteger latchChanges = new AtomicInteger();

        Counter(String name) {
            super(name);
            path = "/counters/" + name;
        }

        abstract void increment() throws Exception;

        void onState(boolean isConnected) {
            if (isConnected && connected.getCount() > 0) {
                connected.countDown();
            } else {
                stateChanges.incrementAndGet();
            }
        }

        void onChange(WatchedEvent event) {
            if (event.getType() == Watcher.Event.EventType.NodeDataChanged) {
                events.incrementAndGet();
            }
        }

        void onAcknowledged(int version) {
            if (version != acknowledged.incrementAndGet()) {
                onError("write " + acknowledged + " produced version " + version);
            }
        }

        void onError(Object error) {
            errors.incrementAndGet();
            System.err.println(getName() + ": " + error);
        }

        @Override
        public void run() {
            while (!stopping) {
                try {
                    Thread.sleep(5);
                    increment();
                } catch (Exception error) {
                    onError(error);
                }
            }
        }

        String status() {
            return getName() + " " + acknowledged + " " + errors + " " + stateChanges + " " + events + " " + latchChanges;
        }
    }

    /** Pipelines its writes, so that their order is checked too. */
    static class Plain extends Counter {
        static final int PIPELINE = 4;
        final ZooKeeper zk;

        Plain(String name, String address, int timeoutMs) throws Exception {
            super(name);
            zk = new ZooKeeper(address, timeoutMs, event -> onState(event.getState() == Watcher.Event.KeeperState.SyncConnected));
            connected.await();
            zk.addWatch("/counters", this::onChange, AddWatchMode.PERSISTENT_RECURSIVE);
        }

        @Override
        void increment() throws InterruptedException {
            CountDownLatch replies = new CountDownLatch(PIPELINE);
            for (int i = 0; i < PIPELINE; i++) {
                zk.setData(path, DATA, -1, (code, node, context, stat) -> {
                    if (code == 0) {
                        onAcknowledged(stat.getVersion());
                    } else {
                        onError("error code " + code);
                    }
                    replies.countDown();
                }, null);
            }
            replies.await();
        }
    }

    /** Also contends for a LeaderLatch. */
    static class Curator extends Counter implements LeaderLatchListener {
        final CuratorFramework client;

        Curator(String name, String address, int timeoutMs) throws Exception {
            super(name);
            client = CuratorFrameworkFactory.newClient(address, timeoutMs, timeoutMs, new RetryNTimes(0, 0));
            client.getConnectionStateListenable().addListener((source, state) -> onState(state == ConnectionState.CONNECTED));
            client.start();
            connected.await();
            client.watchers().add().withMode(AddWatchMode.PERSISTENT_RECURSIVE)
                .usingWatcher((Watcher) this::onChange).forPath("/counters");
            LeaderLatch latch = new LeaderLatch(client, "/latch", name);
            latch.addListener(this);
            latch.start();
        }

        @Override
        void increment() throws Exception {
            onAcknowledged(client.setData().forPath(path, DATA).getVersion());
        }

        @Override
        public void isLeader() {
            latchChanges.incrementAndGet();
        }

        @Override
        public void notLeader() {
            latchChanges.incrementAndGet();
        }
    }

    public static void main(String[] args) throws Exception {
        int timeoutMs = Integer.parseInt(args[0]);
        List<Counter> counters = new ArrayList<>();
        for (int i = 1; i < args.length; i++) {
            String[] server = args[i].split("=");
            counters.add(new Plain("java-" + server[0], server[1], timeoutMs));
            counters.add(new Curator("curator-" + server[0], server[1], timeoutMs));
        }
        BufferedReader commands = new BufferedReader(new InputStreamReader(System.in));
        for (String command; (command = commands.readLine()) != null; ) {
            stopping |= command.equals("stop");
            List<String> statuses = new ArrayList<>();
            for (Counter counter : counters) {
                if (command.equals("start")) {
                    counter.start();
                } else if (stopping) {
                    counter.join();
                }
                statuses.add(counter.status());
            }
            System.out.println(String.join(",", statuses));
        }
        System.exit(0);
    }
}
