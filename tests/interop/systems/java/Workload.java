import java.io.PrintStream;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.Callable;

/** Serves the commands that cluster.py describes. The check enforces the deadlines. */
abstract class Workload {
    /** Records per topic, table or resource. Each batch that the check waits for therefore creates one. */
    static final int GROUP_SIZE = 20;

    /** Returns once the system has acknowledged the record. */
    abstract void write(int record) throws Exception;

    abstract List<String> read() throws Exception;

    /** Runs a command that only this system has, and returns the reply. */
    String execute(String[] command) throws Exception {
        throw new IllegalArgumentException("unknown command " + command[0]);
    }

    /** Repeats an idempotent operation until it succeeds. */
    static <T> T retry(Callable<T> operation) throws InterruptedException {
        while (true) {
            try {
                return operation.call();
            } catch (Exception e) {
                System.err.println("retrying after " + e);
                Thread.sleep(500);
            }
        }
    }

    static void serve(String replyPath, Callable<Workload> factory) {
        try {
            PrintStream replies = new PrintStream(replyPath);
            Workload workload = factory.call();
            for (Scanner commands = new Scanner(System.in); commands.hasNextLine(); ) {
                replies.println(workload.dispatch(commands.nextLine().split(" ")));
            }
        } catch (Throwable e) {
            e.printStackTrace();
        }
        // The clients' threads and shutdown hooks would keep the JVM alive.
        Runtime.getRuntime().halt(1);
    }

    private String dispatch(String[] command) throws Exception {
        switch (command[0]) {
            case "write":
                write(Integer.parseInt(command[1]));
                return "ok";
            case "read":
                return String.join(" ", read());
            default:
                return execute(command);
        }
    }
}
