import java.lang.reflect.Proxy;
import java.util.AbstractMap;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Map;
import java.util.Properties;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.BiFunction;
import java.util.stream.Collectors;

import kafka.network.SocketServer;
import kafka.server.ControllerServer;
import kafka.server.KafkaBroker;
import kafka.server.KafkaConfig;
import org.apache.kafka.clients.admin.ListTopicsOptions;
import org.apache.kafka.clients.admin.TopicListing;
import org.apache.kafka.controller.Controller;
import org.apache.kafka.coordinator.group.GroupCoordinator;
import org.apache.kafka.metadata.BrokerState;
import org.apache.kafka.metadata.LeaderAndIsr;
import org.apache.kafka.metadata.MetadataCache;
import org.mockito.Mockito;

/** Kafka's tests ask the objects of its brokers about ports and metadata. These answer what a client can find out. */
final class StandIns {
    static KafkaBroker broker(ProcessCluster cluster, Node node) {
        return standIn(KafkaBroker.class, (method, arguments) -> switch (method) {
            case "config" -> new KafkaConfig(node.settings, false);
            case "boundPort" -> node.port;
            case "socketServer" -> standIn(SocketServer.class, (name, none) -> name.equals("boundPort") ? node.port : inside(name));
            case "clusterId" -> cluster.clusterId();
            case "metadataCache" -> metadata(cluster);
            case "groupCoordinator" -> coordinator(node);
            case "isShutdown" -> !node.isRunning();
            case "brokerState" -> node.isRunning() ? BrokerState.RUNNING : BrokerState.NOT_RUNNING;
            case "shutdown", "awaitShutdown" -> {
                cluster.shutdownBroker(node.id);
                yield null;
            }
            case "startup" -> {
                cluster.startBroker(node.id);
                yield null;
            }
            default -> inside(method);
        });
    }

    /** The map is empty for helpers that wait for each controller. A controller that is named knows the topic ids. */
    static Map<Integer, ControllerServer> controllers(ProcessCluster cluster) {
        return new AbstractMap<>() {
            @Override
            public Set<Entry<Integer, ControllerServer>> entrySet() {
                return Set.of();
            }

            @Override
            public ControllerServer get(Object id) {
                Controller controller = standIn(Controller.class,
                    (method, arguments) -> method.equals("findAllTopicIds") ? topicIds(cluster) : inside(method));
                return standIn(ControllerServer.class,
                    (method, arguments) -> method.equals("controller") ? controller : inside(method));
            }
        };
    }

    private static Object topicIds(ProcessCluster cluster) {
        Collection<TopicListing> topics =
            cluster.ask(admin -> admin.listTopics(new ListTopicsOptions().listInternal(true)).listings());
        return CompletableFuture.completedFuture(
            topics.stream().collect(Collectors.toMap(TopicListing::name, TopicListing::topicId)));
    }

    private static GroupCoordinator coordinator(Node node) {
        return standIn(GroupCoordinator.class, (method, arguments) -> switch (method) {
            case "groupMetadataTopicConfigs" -> {
                Properties configs = new Properties();
                configs.put("cleanup.policy", "compact");
                configs.put("compression.type", "producer");
                configs.put("segment.bytes", node.settings.getProperty("offsets.topic.segment.bytes", "104857600"));
                yield configs;
            }
            case "partitionFor" -> (arguments[0].hashCode() & Integer.MAX_VALUE)
                % Integer.parseInt(node.settings.getProperty("offsets.topic.num.partitions", "50"));
            default -> inside(method);
        });
    }

    private static MetadataCache metadata(ProcessCluster cluster) {
        return standIn(MetadataCache.class, (method, arguments) -> switch (method) {
            case "contains" -> cluster.describe((String) arguments[0]).isPresent();
            case "numPartitions" -> cluster.describe((String) arguments[0]).map(topic -> topic.partitions().size());
            case "getLeaderAndIsr" -> cluster.describe((String) arguments[0])
                .flatMap(topic -> topic.partitions().stream().skip((Integer) arguments[1]).findFirst())
                .filter(partition -> partition.leader() != null)
                .map(partition -> new LeaderAndIsr(partition.leader().id(), partition.isr().stream().map(one -> one.id()).toList()));
            case "getAliveBrokerNodes" -> new ArrayList<>(cluster.ask(admin -> admin.describeCluster().nodes()));
            case "hasAliveBroker" -> cluster.ask(admin -> admin.describeCluster().nodes()).stream()
                .anyMatch(broker -> arguments[0].equals(broker.id()));
            default -> inside(method);
        });
    }

    /** An object that answers by a method's name and its arguments. */
    private static <T> T standIn(Class<T> type, BiFunction<String, Object[], Object> answer) {
        // Mockito takes seconds to start, so it is only used where Java's proxies cannot be.
        if (!type.isInterface()) return Mockito.mock(type, call -> answer.apply(call.getMethod().getName(), call.getArguments()));
        return type.cast(Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type},
            (self, method, arguments) -> switch (method.getName()) {
                case "toString" -> type.getSimpleName();
                case "hashCode" -> System.identityHashCode(self);
                case "equals" -> self == arguments[0];
                default -> answer.apply(method.getName(), arguments);
            }));
    }

    private static Object inside(String method) {
        throw new UnsupportedOperationException(method + " needs a broker inside the test's JVM");
    }
}
