import java.nio.file.Files;
import java.nio.file.Paths;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.leader.LeaderLatchListener;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.RetryForever;

/**
 * Contends for a LeaderLatch at /latch, or an InterProcessMutex at /mutex, and is otherwise idle. Prints each change of its
 * connection state and of its ownership, after the time of the monotonic clock in nanoseconds.
 *
 * <p>Usage: Latch CONNECT_STRING SESSION_TIMEOUT_MS [latch|mutex FILE]. It contends once the file exists.
 */
public class Latch implements LeaderLatchListener {
    static void report(Object event) {
        System.out.println(System.nanoTime() + " " + event);
    }

    @Override
    public void isLeader() {
        report("ACQUIRED");
    }

    @Override
    public void notLeader() {
        report("RELEASED");
    }

    public static void main(String[] args) throws Exception {
        int timeoutMs = Integer.parseInt(args[1]);
        CuratorFramework client = CuratorFrameworkFactory.newClient(args[0], timeoutMs, timeoutMs, new RetryForever(100));
        client.getConnectionStateListenable().addListener((source, state) -> report(state));
        client.start();
        client.blockUntilConnected();
        while (args.length > 3 && !Files.exists(Paths.get(args[3]))) {
            Thread.sleep(20);
        }
        if (args.length > 2 && args[2].equals("mutex")) {
            new InterProcessMutex(client, "/mutex").acquire();
            report("ACQUIRED");
        } else {
            LeaderLatch latch = new LeaderLatch(client, "/latch");
            latch.addListener(new Latch());
            latch.start();
        }
        Thread.currentThread().join();
    }
}
