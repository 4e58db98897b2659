import java.util.ArrayList;
import java.util.List;
import org.apache.helix.AccessOption;
import org.apache.helix.HelixAdmin;
import org.apache.helix.HelixManager;
import org.apache.helix.HelixManagerFactory;
import org.apache.helix.InstanceType;
import org.apache.helix.examples.MasterSlaveStateModelFactory;
import org.apache.helix.manager.zk.ZKHelixAdmin;
import org.apache.helix.model.ExternalView;
import org.apache.helix.model.InstanceConfig;
import org.apache.helix.model.MasterSlaveSMD;
import org.apache.helix.zookeeper.datamodel.ZNRecord;

/** Writes records to the property store, and adds resources for the controller to place. Arguments: REPLIES HOSTS. */
public class HelixWorkload extends Workload {
    private static final String CLUSTER = "demo";
    private static final int PARTITIONS = 3;
    private final HelixAdmin admin;
    private final HelixManager manager;

    HelixWorkload(String hosts) {
        admin = new ZKHelixAdmin.Builder().setZkAddress(hosts).build();
        manager = HelixManagerFactory.getZKHelixManager(CLUSTER, "workload", InstanceType.ADMINISTRATOR, hosts);
    }

    /** `create-cluster NODE...` */
    @Override
    String execute(String[] command) throws Exception {
        admin.addCluster(CLUSTER);
        admin.addStateModelDef(CLUSTER, MasterSlaveSMD.name, MasterSlaveSMD.build());
        for (int i = 1; i < command.length; i++) {
            admin.addInstance(CLUSTER, InstanceConfig.toInstanceConfig(command[i]));
        }
        manager.connect();
        return "ok";
    }

    @Override
    void write(int record) throws Exception {
        if (record % GROUP_SIZE == 0) {
            String resource = "resource" + record / GROUP_SIZE;
            retry(() -> addResource(resource));
            while (!hasMasters(admin.getResourceExternalView(CLUSTER, resource))) {
                Thread.sleep(100);
            }
        }
        var store = retry(manager::getHelixPropertyStore);
        if (!store.set("/records/" + record, new ZNRecord(Integer.toString(record)), AccessOption.PERSISTENT)) {
            throw new IllegalStateException("failed to store record " + record);
        }
    }

    private Void addResource(String resource) {
        if (admin.getResourceIdealState(CLUSTER, resource) == null) {
            admin.addResource(CLUSTER, resource, PARTITIONS, MasterSlaveSMD.name, "FULL_AUTO");
        }
        admin.rebalance(CLUSTER, resource, 2);
        return null;
    }

    private static boolean hasMasters(ExternalView view) {
        return view != null
            && view.getPartitionSet().stream().filter(name -> view.getStateMap(name).containsValue("MASTER")).count() == PARTITIONS;
    }

    @Override
    List<String> read() {
        List<String> records = new ArrayList<>();
        manager.getHelixPropertyStore().getChildren("/records", null, AccessOption.PERSISTENT, 0, 0)
            .forEach(record -> records.add(record.getId()));
        return records;
    }

    public static void main(String[] args) {
        serve(args[0], () -> new HelixWorkload(args[1]));
    }

    /** A participant and a candidate for controller. Arguments: HOSTS NAME. */
    public static class Node {
        public static void main(String[] args) throws Exception {
            HelixManager participant = HelixManagerFactory.getZKHelixManager(CLUSTER, args[1], InstanceType.PARTICIPANT, args[0]);
            participant.getStateMachineEngine()
                .registerStateModelFactory(MasterSlaveSMD.name, new MasterSlaveStateModelFactory(args[1], 0));
            HelixManagerFactory.getZKHelixManager(CLUSTER, args[1], InstanceType.CONTROLLER, args[0]).connect();
            participant.connect();
            Thread.currentThread().join();
        }
    }
}
