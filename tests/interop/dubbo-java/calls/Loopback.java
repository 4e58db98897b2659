import org.apache.dubbo.common.URL;
import org.apache.dubbo.rpc.cluster.Configurator;
import org.apache.dubbo.rpc.cluster.ConfiguratorFactory;

/**
 * Keeps providers on loopback. Dubbo listens on all interfaces if it is given a 127.x address, so this extension gives
 * it a name for that address from the check's hosts file.
 */
public class Loopback implements ConfiguratorFactory {
    @Override
    public Configurator getConfigurator(URL url) {
        return new Configurator() {
            @Override
            public URL getUrl() {
                return url;
            }

            @Override
            public URL configure(URL provider) {
                return provider.addParameter("anyhost", false).addParameter("bind.ip", "loopback");
            }
        };
    }
}
