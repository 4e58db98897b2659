import check.LinePeer;
import com.google.protobuf.StringValue;
import java.lang.reflect.Field;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import org.apache.dubbo.common.URL;
import org.apache.dubbo.config.ApplicationConfig;
import org.apache.dubbo.config.ProtocolConfig;
import org.apache.dubbo.config.ProviderConfig;
import org.apache.dubbo.config.ReferenceConfig;
import org.apache.dubbo.config.RegistryConfig;
import org.apache.dubbo.config.ServiceConfig;
import org.apache.dubbo.config.bootstrap.DubboBootstrap;
import org.apache.dubbo.rpc.RpcContext;
import org.apache.dubbo.rpc.RpcException;
import org.apache.dubbo.rpc.model.FrameworkModel;
import shop.Cart;
import shop.DubboShelfTriple;
import shop.Orders;
import shop.Stock;

/**
 * Dubbo applications, each in a framework model of its own, with its own ZooKeeper sessions.
 * They still share some static state: only the first receives changes of a rule, and stopping one closes all ports.
 * Usage: DubboPeer HOSTS SESSION_TIMEOUT_MS. Command: new application NAME?OPTIONS PROVIDER_URL...
 */
public class DubboPeer implements LinePeer.Handle {
    private static int running;

    private final FrameworkModel framework = new FrameworkModel();
    private final DubboBootstrap bootstrap = DubboBootstrap.newInstance(framework);
    private final Map<String, Object> references = new HashMap<>();

    public static void main(String[] args) throws Exception {
        LinePeer.serve((kind, words) -> new DubboPeer(args[0], Integer.parseInt(args[1]), words));
    }

    DubboPeer(String hosts, int sessionTimeout, List<String> words) throws Exception {
        if (running++ == 0) {
            forgetWatchedPaths();
        }
        URL options = URL.valueOf("application://" + words.get(0));
        ApplicationConfig application = new ApplicationConfig(options.getHost());
        application.setQosEnable(false);
        application.setEnableFileCache(false);
        application.setRegisterMode(options.getParameter("register-mode"));
        application.setMetadataType(options.getParameter("metadata-type"));
        application.setMetadataServiceProtocol(options.getParameter("metadata-service-protocol"));
        if (options.hasParameter("metadata-service-port")) {
            application.setMetadataServicePort(options.getParameter("metadata-service-port", 0));
        }
        URL address = URL.valueOf("zookeeper://" + hosts.replaceFirst(",", "?backup="));
        RegistryConfig registry = new RegistryConfig(address.addParameter("group", options.getParameter("address-group")).toString());
        registry.setGroup(options.getParameter("group"));
        if (options.hasParameter("use-as-config-center")) {
            registry.setUseAsConfigCenter(options.getParameter("use-as-config-center", true));
        }
        registry.updateParameters(new HashMap<>(Map.of("session", "" + sessionTimeout, "delay-notification", "100")));
        bootstrap.application(application).registry(registry);
        if (options.hasParameter("token")) {
            ProviderConfig provider = new ProviderConfig();
            provider.setToken(options.getParameter("token"));
            bootstrap.provider(provider);
        }
        Map<Integer, ProtocolConfig> protocols = new HashMap<>();
        for (String text : words.subList(1, words.size())) {
            URL url = URL.valueOf(text);
            ProtocolConfig protocol = protocols.computeIfAbsent(url.getPort(), port -> {
                ProtocolConfig created = new ProtocolConfig(url.getProtocol(), port);
                created.setExtProtocol(url.getParameter("ext.protocol"));
                created.setThreadpool("cached");
                bootstrap.protocol(created);
                return created;
            });
            ServiceConfig<Object> service = new ServiceConfig<>();
            service.setInterface(Class.forName(url.getServiceInterface()));
            service.setGroup(url.getGroup());
            service.setVersion(url.getVersion());
            service.setParameters(new HashMap<>(url.removeParameters("group", "version", "interface", "ext.protocol").getParameters()));
            service.setProtocol(protocol);
            String reply = url.getPort() + " " + URL.buildKey(url.getPath(), url.getGroup(), url.getVersion());
            service.setRef(switch (url.getServiceInterface()) {
                case "shop.Orders" -> new PlainService(reply);
                case "shop.Shelf" -> new DubboShelfTriple.Provider(StringValue.of(reply));
                default -> new Service(StringValue.of(reply));
            });
            bootstrap.service(service);
        }
        bootstrap.start();
    }

    /** Dubbo watches a path only once per JVM, even if the application that watched it has stopped. */
    private static void forgetWatchedPaths() throws ReflectiveOperationException {
        Class<?> client = Class.forName("org.apache.dubbo.remoting.zookeeper.curator5.Curator5ZookeeperClient");
        Field watched = client.getDeclaredField("nodeCacheMap");
        watched.setAccessible(true);
        ((Map<?, ?>) watched.get(null)).clear();
    }

    public record PlainService(String reply) implements Orders {
        @Override
        public String where(String user) {
            return reply;
        }
    }

    public record Service(StringValue reply) implements Stock {
        @Override
        public StringValue get(StringValue request) {
            return reply;
        }

        @Override
        public StringValue put(StringValue request) {
            return reply;
        }
    }

    @Override
    public Object call(String method, List<String> words) throws Exception {
        switch (method) {
            case "stop" -> {
                framework.destroy();
                running--;
            }
            case "calls" -> {
                return calls(words.get(0), Integer.parseInt(words.get(1)), words.get(2), words.subList(3, words.size()));
            }
            case "plain" -> {
                return PlainCases.run((Orders) reference(words.get(0)), words.get(1));
            }
            default -> throw new IllegalArgumentException("unknown method " + method);
        }
        return null;
    }

    /** Counts the replies. A failed call counts as "failed", and is not retried. */
    private Map<String, Integer> calls(String consumer, int count, String method, List<String> attachments) throws Exception {
        Object service = reference(consumer);
        Map<String, Integer> replies = new TreeMap<>();
        for (int i = 0; i < count; i++) {
            for (String attachment : attachments) {
                RpcContext.getClientAttachment().setAttachment(attachment.split("=")[0], attachment.split("=")[1]);
            }
            String reply;
            try {
                StringValue request = StringValue.of("");
                reply = service instanceof Cart cart
                        ? (method.equals("get") ? cart.get(request) : cart.put(request)).getValue()
                        : ((Orders) service).where("ann");
            } catch (RpcException error) {
                if (!replies.containsKey("failed")) {
                    System.err.println("call failed: " + error.getMessage());
                }
                reply = "failed";
            } finally {
                RpcContext.removeClientAttachment();
            }
            replies.merge(reply, 1, Integer::sum);
        }
        return replies;
    }

    private Object reference(String consumer) throws Exception {
        if (!references.containsKey(consumer)) {
            references.put(consumer, refer(URL.valueOf(consumer)));
        }
        return references.get(consumer);
    }

    /** With `settings=provider`, the consumer sets no retries, timeout or balancer. */
    private Object refer(URL url) throws Exception {
        ReferenceConfig<Object> reference = new ReferenceConfig<>(bootstrap.getApplicationModel().getDefaultModule());
        reference.setInterface(Class.forName(url.getServiceInterface()));
        reference.setGroup(url.getGroup());
        reference.setVersion(url.getVersion());
        reference.setProtocol(url.getParameter("protocol"));
        reference.setParameters(new HashMap<>(url.removeParameters("group", "version", "interface", "protocol").getParameters()));
        reference.setInjvm(false);
        reference.setCheck(false);
        if (!url.hasParameter("settings")) {
            reference.setRetries(0);
            reference.setTimeout(20_000);
            reference.setLoadbalance("roundrobin");
        }
        return reference.get();
    }
}
