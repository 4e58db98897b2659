import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.hdfs.HdfsConfiguration;

/** Writes each record to a new file. Argument: REPLIES. */
public class HdfsWorkload extends Workload {
    private static final Path DIRECTORY = new Path("/records");
    private final FileSystem files;

    HdfsWorkload() throws IOException {
        files = FileSystem.get(new HdfsConfiguration());
    }

    @Override
    void write(int record) throws Exception {
        retry(() -> {
            try (var file = files.create(new Path(DIRECTORY, Integer.toString(record)), true)) {
                file.writeUTF(Integer.toString(record));
            }
            return null;
        });
    }

    @Override
    List<String> read() throws IOException {
        List<String> records = new ArrayList<>();
        for (FileStatus status : files.listStatus(DIRECTORY)) {
            try (var file = files.open(status.getPath())) {
                records.add(file.readUTF());
            }
        }
        return records;
    }

    public static void main(String[] args) {
        serve(args[0], HdfsWorkload::new);
    }
}
