package check;

import java.util.List;
import java.util.Map;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.cloud.client.discovery.DiscoveryClient;
import org.springframework.cloud.client.loadbalancer.LoadBalanced;
import org.springframework.cloud.zookeeper.serviceregistry.ZookeeperRegistration;
import org.springframework.cloud.zookeeper.serviceregistry.ZookeeperServiceRegistry;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.client.RestClientException;
import org.springframework.web.client.RestTemplate;

/** Spring Boot applications. Usage: SpringPeer HOSTS SESSION_TIMEOUT_MS. Command: new spring-provider NAME PORT */
public class SpringPeer implements LinePeer.Handle {
    @EnableAutoConfiguration
    @RestController
    public static class Application {
        @Value("${server.port}")
        String port;

        @GetMapping("/port")
        public String port() {
            return port;
        }

        @Bean
        @LoadBalanced
        public RestTemplate restTemplate() {
            return new RestTemplate();
        }
    }

    private final ConfigurableApplicationContext context;

    public static void main(String[] args) throws Exception {
        LinePeer.serve((kind, words) -> new SpringPeer(args[0], args[1], words.get(0), words.get(1)));
    }

    SpringPeer(String hosts, String sessionTimeout, String name, String port) {
        context = SpringApplication.run(Application.class,
                "--spring.application.name=" + name,
                "--spring.main.banner-mode=off",
                "--logging.level.root=warn",
                "--server.address=127.0.0.1",
                "--server.port=" + port,
                "--spring.cloud.inetutils.ignored-interfaces=.*",
                "--spring.cloud.loadbalancer.cache.enabled=false",
                "--spring.cloud.zookeeper.connect-string=" + hosts,
                "--spring.cloud.zookeeper.session-timeout=" + sessionTimeout,
                "--spring.cloud.zookeeper.discovery.instance-host=127.0.0.1",
                "--spring.cloud.zookeeper.discovery.metadata.zone=java");
    }

    @Override
    public Object call(String method, List<String> words) {
        switch (method) {
            case "call" -> {
                try {
                    return context.getBean(RestTemplate.class).getForObject("http://" + words.get(0) + "/port", String.class);
                } catch (RestClientException | IllegalStateException | IllegalArgumentException error) {
                    return "failed";
                }
            }
            case "instances" -> {
                return context.getBean(DiscoveryClient.class).getInstances(words.get(0)).stream()
                        .map(it -> Map.of("uri", it.getUri().toString(), "zone", it.getMetadata().getOrDefault("zone", "")))
                        .toList();
            }
            case "status" -> context.getBean(ZookeeperServiceRegistry.class)
                    .setStatus(context.getBean(ZookeeperRegistration.class), words.get(0));
            case "stop" -> context.close();
            default -> throw new IllegalArgumentException("unknown method " + method);
        }
        return null;
    }
}
