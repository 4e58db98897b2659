import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import org.apache.hadoop.hbase.HBaseConfiguration;
import org.apache.hadoop.hbase.TableName;
import org.apache.hadoop.hbase.client.Admin;
import org.apache.hadoop.hbase.client.ColumnFamilyDescriptorBuilder;
import org.apache.hadoop.hbase.client.Connection;
import org.apache.hadoop.hbase.client.ConnectionFactory;
import org.apache.hadoop.hbase.client.Put;
import org.apache.hadoop.hbase.client.ResultScanner;
import org.apache.hadoop.hbase.client.Table;
import org.apache.hadoop.hbase.client.TableDescriptorBuilder;
import org.apache.hadoop.hbase.util.Bytes;

/** Writes rows to a series of new tables. The client finds the master and hbase:meta in ZooKeeper. Argument: REPLIES. */
public class HBaseWorkload extends Workload {
    private static final byte[] FAMILY = Bytes.toBytes("f");
    private final Connection connection;
    private final Admin admin;

    HBaseWorkload() throws IOException {
        connection = ConnectionFactory.createConnection(HBaseConfiguration.create());
        admin = connection.getAdmin();
    }

    @Override
    void write(int record) throws Exception {
        TableName name = TableName.valueOf("records" + record / GROUP_SIZE);
        byte[] value = Bytes.toBytes(Integer.toString(record));
        retry(() -> {
            if (record % GROUP_SIZE == 0 && !admin.tableExists(name)) {
                admin.createTable(TableDescriptorBuilder.newBuilder(name).setColumnFamily(ColumnFamilyDescriptorBuilder.of(FAMILY)).build());
            }
            try (Table table = connection.getTable(name)) {
                table.put(new Put(value).addColumn(FAMILY, FAMILY, value));
            }
            return null;
        });
    }

    @Override
    List<String> read() throws IOException {
        List<String> records = new ArrayList<>();
        for (TableName name : admin.listTableNames()) {
            try (Table table = connection.getTable(name); ResultScanner rows = table.getScanner(FAMILY)) {
                rows.forEach(row -> records.add(Bytes.toString(row.value())));
            }
        }
        return records;
    }

    public static void main(String[] args) {
        serve(args[0], HBaseWorkload::new);
    }
}
