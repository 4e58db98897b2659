import java.util.ArrayList;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.state.ConnectionState;
import org.apache.curator.framework.state.SessionConnectionStateErrorPolicy;
import org.apache.curator.retry.RetryForever;

/**
 * Curator clients that each lead a latch until their session is lost. Answers each line of the standard input with a
 * JSON object.
 *
 * <p>Usage: Holders CONNECT_STRING
 */
public class Holders {
    private static final int HOLDERS = 8;

    public static void main(String[] args) throws Exception {
        AtomicInteger lost = new AtomicInteger();
        List<CuratorFramework> clients = new ArrayList<>();
        List<LeaderLatch> latches = new ArrayList<>();
        for (int number = 0; number < HOLDERS; number++) {
            CuratorFramework client = CuratorFrameworkFactory.builder()
                    .connectString(args[0])
                    .ensembleTracker(false)
                    .sessionTimeoutMs(10_000)
                    .retryPolicy(new RetryForever(100))
                    .connectionStateErrorPolicy(new SessionConnectionStateErrorPolicy())
                    .build();
            client.getConnectionStateListenable().addListener((ignored, state) -> {
                if (state == ConnectionState.LOST) {
                    lost.incrementAndGet();
                }
            });
            client.start();
            clients.add(client);
            LeaderLatch latch = new LeaderLatch(client, "/curator/" + number);
            latch.start();
            latches.add(latch);
        }
        for (Scanner lines = new Scanner(System.in); lines.hasNextLine(); ) {
            if (lines.nextLine().contains("reset")) {
                lost.set(0);
            }
            long busy = latches.stream().filter(latch -> !latch.hasLeadership()).count();
            // A disconnected client still leads. Its loss must not count for the next event.
            busy += clients.stream().filter(client -> !client.getZookeeperClient().isConnected()).count();
            System.out.printf("{\"busy\": %d, \"lost\": %d}%n", busy, lost.get());
        }
        System.exit(0);
    }
}
