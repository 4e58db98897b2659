import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.ExponentialBackoffRetry;

/**
 * Runs the lock workload of tests/bench/workloads with Curator. workloads.py describes the command.
 * Usage: CuratorLocks HOST:PORT
 */
public final class CuratorLocks {
    private final AtomicBoolean occupied = new AtomicBoolean();
    private final AtomicInteger holder = new AtomicInteger();
    private final AtomicLong handovers = new AtomicLong();
    private volatile boolean stop;

    public static void main(String[] args) throws Exception {
        BufferedReader lines = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = lines.readLine()) != null; ) {
            String[] words = line.split(" ");
            System.out.println(new CuratorLocks()
                    .contend(args[0], "/" + words[1], Integer.parseInt(words[2]), Long.parseLong(words[3])));
        }
    }

    private String contend(String address, String path, int contenders, long millis) throws Exception {
        List<Thread> threads = new ArrayList<>();
        for (int i = 0; i < contenders; i++) {
            CuratorFramework client =
                    CuratorFrameworkFactory.newClient(address, 60_000, 20_000, new ExponentialBackoffRetry(50, 8));
            client.start();
            client.blockUntilConnected();
            int index = i;
            threads.add(new Thread(() -> cycle(client, path, index)));
        }
        threads.forEach(Thread::start);
        // After one rotation, every contender is in the queue.
        while (handovers.get() < contenders) {
            Thread.sleep(10);
        }
        long before = handovers.get();
        long start = System.nanoTime();
        Thread.sleep(millis);
        long count = handovers.get() - before;
        long elapsed = (System.nanoTime() - start) / 1000;
        stop = true;
        for (Thread thread : threads) {
            thread.join();
        }
        return count + " " + elapsed + " " + handovers.get();
    }

    private void cycle(CuratorFramework client, String path, int index) {
        try (client) {
            InterProcessMutex lock = new InterProcessMutex(client, path);
            while (!stop) {
                lock.acquire();
                if (occupied.getAndSet(true)) {
                    throw new IllegalStateException("two contenders hold the lock");
                }
                if (holder.getAndSet(index) != index) {
                    handovers.incrementAndGet();
                }
                occupied.set(false);
                lock.release();
            }
        } catch (Exception e) {
            e.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
    }
}
