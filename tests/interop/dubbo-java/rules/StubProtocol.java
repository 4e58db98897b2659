import java.util.Map;
import java.util.TreeMap;
import org.apache.dubbo.common.URL;
import org.apache.dubbo.rpc.AsyncRpcResult;
import org.apache.dubbo.rpc.Exporter;
import org.apache.dubbo.rpc.Invocation;
import org.apache.dubbo.rpc.Invoker;
import org.apache.dubbo.rpc.Protocol;
import org.apache.dubbo.rpc.Result;

/** A protocol that opens no connection. It records which providers a call reaches, and their weights. */
public class StubProtocol implements Protocol {
    static final Map<String, Integer> REACHED = new TreeMap<>();

    @Override
    public <T> Invoker<T> refer(Class<T> type, URL url) {
        return new Invoker<>() {
            @Override
            public Result invoke(Invocation call) {
                REACHED.put(url.getAddress(), url.getMethodParameter(call.getMethodName(), "weight", 100));
                return AsyncRpcResult.newDefaultAsyncResult(call);
            }

            @Override
            public Class<T> getInterface() {
                return type;
            }

            @Override
            public URL getUrl() {
                return url;
            }

            @Override
            public boolean isAvailable() {
                return true;
            }

            @Override
            public void destroy() {}
        };
    }

    @Override
    public <T> Exporter<T> export(Invoker<T> invoker) {
        throw new UnsupportedOperationException("stub providers are registered by the check");
    }

    @Override
    public int getDefaultPort() {
        return 1;
    }

    @Override
    public void destroy() {}
}
