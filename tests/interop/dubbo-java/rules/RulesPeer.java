import check.LinePeer;
import java.lang.reflect.Field;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import org.apache.dubbo.common.URL;
import org.apache.dubbo.config.ApplicationConfig;
import org.apache.dubbo.config.ReferenceConfig;
import org.apache.dubbo.config.RegistryConfig;
import org.apache.dubbo.config.bootstrap.DubboBootstrap;
import org.apache.dubbo.registry.NotifyListener;
import org.apache.dubbo.rpc.RpcContext;
import org.apache.dubbo.rpc.RpcException;
import org.apache.dubbo.rpc.cluster.ClusterInvoker;
import shop.Routed;

/**
 * A Dubbo 2.7 or 3 consumer that broadcasts each call to stub providers, which shows the result of its rules.
 * Usage: RulesPeer HOSTS SESSION_TIMEOUT_MS. Command: new dubbo-consumer URL interface|application
 */
public class RulesPeer implements LinePeer.Handle {
    private final ReferenceConfig<Routed> reference = new ReferenceConfig<>();

    public static void main(String[] args) throws Exception {
        ApplicationConfig application = new ApplicationConfig("web");
        application.setQosEnable(false);
        RegistryConfig registry = new RegistryConfig("zookeeper://" + args[0]);
        registry.setRegister(false);
        DubboBootstrap.getInstance().application(application).registry(registry).start();
        LinePeer.serve((kind, words) -> new RulesPeer(URL.valueOf(words.get(0)), words.get(1)));
    }

    RulesPeer(URL url, String level) throws ReflectiveOperationException {
        reference.setInterface(Routed.class);
        reference.setVersion(url.getParameter("version"));
        reference.setProvidedBy(url.getParameter("provided-by"));
        Map<String, String> parameters = new HashMap<>(url.removeParameters("version", "provided-by").getParameters());
        parameters.put("migration.step", "FORCE_" + level.toUpperCase());
        reference.setParameters(parameters);
        reference.setCluster("broadcast");
        reference.setInjvm(false);
        reference.setCheck(false);
        reference.get();
        if (level.equals("interface")) {
            // Dubbo 3 reads a service's overrides after its providers, and applies them only on the next notification.
            Field invoker = ReferenceConfig.class.getDeclaredField("invoker");
            invoker.setAccessible(true);
            ((NotifyListener) ((ClusterInvoker<?>) invoker.get(reference)).getDirectory()).notify(List.of());
        }
    }

    /** `routed METHOD ARGUMENT NAME=VALUE...` or `stop`. */
    @Override
    public Object call(String method, List<String> words) {
        if (method.equals("stop")) {
            reference.destroy();
            return null;
        }
        StubProtocol.REACHED.clear();
        for (String attachment : words.subList(2, words.size())) {
            RpcContext.getContext().setAttachment(attachment.split("=")[0], attachment.split("=")[1]);
        }
        try {
            if (words.get(0).equals("getCart")) {
                reference.get().getCart(words.get(1));
            } else {
                reference.get().putCart(words.get(1));
            }
        } catch (RpcException error) {
            if (!error.getMessage().contains("No provider available")) {
                throw error;
            }
        } finally {
            RpcContext.getContext().clearAttachments();
        }
        return new TreeMap<>(StubProtocol.REACHED);
    }
}
