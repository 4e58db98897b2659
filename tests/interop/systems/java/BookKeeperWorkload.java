import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.TreeSet;
import org.apache.bookkeeper.client.BookKeeper;
import org.apache.bookkeeper.client.BookKeeper.DigestType;
import org.apache.bookkeeper.client.BookKeeperAdmin;
import org.apache.bookkeeper.client.LedgerHandle;
import org.apache.bookkeeper.conf.ClientConfiguration;
import org.apache.bookkeeper.conf.ServerConfiguration;

/** Writes each record to a new ledger on two bookies. Arguments: REPLIES METADATA_URI SESSION_TIMEOUT_MS. */
public class BookKeeperWorkload extends Workload {
    private static final byte[] PASSWORD = {};
    private final ClientConfiguration configuration;
    private final List<Long> ledgers = new ArrayList<>();
    private BookKeeper client;

    BookKeeperWorkload(String uri, int sessionTimeout) {
        configuration = new ClientConfiguration().setMetadataServiceUri(uri).setZkTimeout(sessionTimeout);
    }

    /** `format` creates the cluster, and `bookies` lists the bookies that hold acknowledged ledgers. */
    @Override
    String execute(String[] command) throws Exception {
        if (command[0].equals("format")) {
            if (!BookKeeperAdmin.initNewCluster(new ServerConfiguration(configuration))) {
                throw new IllegalStateException("failed to create the cluster");
            }
            client = new BookKeeper(configuration);
            return "ok";
        }
        Set<String> bookies = new TreeSet<>();
        for (long ledger : ledgers) {
            client.getLedgerMetadata(ledger).get().getAllEnsembles().values()
                .forEach(ensemble -> ensemble.forEach(bookie -> bookies.add(bookie.toString())));
        }
        return String.join(" ", bookies);
    }

    @Override
    void write(int record) throws Exception {
        ledgers.add(retry(() -> {
            try (LedgerHandle ledger = client.createLedger(2, 2, 2, DigestType.CRC32, PASSWORD)) {
                ledger.addEntry(Integer.toString(record).getBytes(UTF_8));
                return ledger.getId();
            }
        }));
    }

    @Override
    List<String> read() throws Exception {
        List<String> records = new ArrayList<>();
        for (long id : ledgers) {
            try (LedgerHandle ledger = client.openLedger(id, DigestType.CRC32, PASSWORD)) {
                Collections.list(ledger.readEntries(0, ledger.getLastAddConfirmed()))
                    .forEach(entry -> records.add(new String(entry.getEntry(), UTF_8)));
            }
        }
        return records;
    }

    public static void main(String[] args) {
        serve(args[0], () -> new BookKeeperWorkload(args[1], Integer.parseInt(args[2])));
    }
}
