import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.TopicExistsException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Produces idempotently, with acks=all, to a series of new topics. Arguments: REPLIES BROKERS. */
public class KafkaWorkload extends Workload {
    private final String brokers;
    private final Admin admin;
    private final KafkaProducer<String, String> producer;
    private final List<TopicPartition> partitions = new ArrayList<>();

    KafkaWorkload(String brokers) {
        this.brokers = brokers;
        admin = Admin.create(Map.of("bootstrap.servers", brokers));
        producer = new KafkaProducer<>(
            Map.of("bootstrap.servers", brokers, "acks", "all", "enable.idempotence", true,
                "delivery.timeout.ms", 600_000, "max.block.ms", 600_000),
            new StringSerializer(), new StringSerializer());
    }

    @Override
    void write(int record) throws Exception {
        String topic = "records-" + record / GROUP_SIZE;
        if (record % GROUP_SIZE == 0) {
            retry(() -> createTopic(topic));
            partitions.add(new TopicPartition(topic, 0));
        }
        producer.send(new ProducerRecord<>(topic, Integer.toString(record))).get();
    }

    private Void createTopic(String topic) throws Exception {
        // Explicit replicas, because Kafka assigns only live brokers, and the check kills one.
        NewTopic replicated = new NewTopic(topic, Map.of(0, List.of(
            partitions.size() % 3, (partitions.size() + 1) % 3, (partitions.size() + 2) % 3)));
        try {
            return admin.createTopics(List.of(replicated)).all().get();
        } catch (ExecutionException e) {
            if (e.getCause() instanceof TopicExistsException) {
                return null;
            }
            throw e;
        }
    }

    @Override
    List<String> read() {
        List<String> records = new ArrayList<>();
        try (var consumer = new KafkaConsumer<>(
                Map.of("bootstrap.servers", brokers), new StringDeserializer(), new StringDeserializer())) {
            consumer.assign(partitions);
            consumer.seekToBeginning(partitions);
            Map<TopicPartition, Long> ends = consumer.endOffsets(partitions);
            while (partitions.stream().anyMatch(partition -> consumer.position(partition) < ends.get(partition))) {
                consumer.poll(Duration.ofSeconds(1)).forEach(record -> records.add(record.value()));
            }
        }
        return records;
    }

    public static void main(String[] args) {
        serve(args[0], () -> new KafkaWorkload(args[1]));
    }
}
