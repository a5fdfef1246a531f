import java.util.ArrayList;
import java.util.Collection;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.Callable;
import java.util.function.Function;
import java.util.stream.Collectors;
import java.util.stream.IntStream;

import kafka.server.ControllerServer;
import kafka.server.KafkaBroker;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.TopicDescription;
import org.apache.kafka.clients.consumer.GroupProtocol;
import org.apache.kafka.common.KafkaFuture;
import org.apache.kafka.common.acl.AccessControlEntry;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.test.ClusterInstance;
import org.apache.kafka.common.test.api.ClusterConfig;
import org.apache.kafka.common.test.api.Type;
import org.apache.kafka.server.common.Feature;
import org.apache.kafka.server.fault.FaultHandlerException;
import org.apache.kafka.test.TestUtils;

/** The cluster of one test, made of Klamm's processes and laid out as Kafka's test kit lays out its own. */
final class ProcessCluster implements ClusterInstance {
    private static final int SEPARATE_CONTROLLER = 3000;
    private static final long PATIENCE_MS = 60_000;

    private final ClusterConfig config;
    private final boolean isCombined;
    private final Map<Integer, Node> nodes = new TreeMap<>();
    private boolean stopped;

    ProcessCluster(ClusterConfig config, boolean isCombined) {
        this.config = config;
        this.isCombined = isCombined;
    }

    @Override
    public void start() {
        if (started()) return;
        unchecked(() -> {
            for (int id = 0; id < config.numBrokers(); id++) nodes.put(id, new Node(id));
            if (!isCombined) nodes.put(SEPARATE_CONTROLLER, new Node(SEPARATE_CONTROLLER));
            for (Node node : nodes.values()) {
                configure(node);
                node.start();
            }
            return null;
        });
        waitUntilRegistered(brokerNodes());
    }

    private void configure(Node node) {
        Properties settings = node.settings;
        boolean isBroker = node.id != SEPARATE_CONTROLLER, votes = controllerIds().contains(node.id);
        String clients = clientListener().value(), controllers = controllerListenerName().value();
        String protocol = config.brokerSecurityProtocol().name;
        List<String> roles = new ArrayList<>(), listeners = new ArrayList<>();
        if (isBroker) {
            roles.add("broker");
            listeners.add(clients + "://127.0.0.1:" + node.port);
            settings.put("inter.broker.listener.name", clients);
            settings.put("advertised.listeners", clients + "://localhost:" + node.port);
        }
        if (votes) {
            roles.add("controller");
            listeners.add(controllers + "://127.0.0.1:" + node.controllerPort);
        }
        settings.put("listeners", String.join(",", listeners));
        settings.put("controller.listener.names", controllers);
        settings.put("listener.security.protocol.map", clients + ":" + protocol + "," + controllers + ":" + protocol);
        // Tests read this one to choose the versions of their requests.
        settings.put("unstable.api.versions.enable", "true");
        settings.put("klamm.internal.topics.protected", "false");
        settings.put("klamm.features", features());
        // The tests count on Kafka's defaults, which do not follow the number of brokers. A broker without a factor takes the controller's.
        if (votes) settings.put("default.replication.factor", "1");
        settings.put("min.insync.replicas", "1");
        for (String part : List.of("admin", "connect", "registry", "sql")) settings.put("klamm." + part + ".listeners", "");
        if (protocol.startsWith("SASL")) configureLogins(settings, List.of(clients, controllers));
        settings.putAll(config.serverProperties());
        settings.put("process.roles", String.join(",", roles));
        settings.put("node.id", String.valueOf(node.id));
        settings.put("controller.quorum.voters", joined(controllerIds(), id -> id + "@127.0.0.1:" + nodes.get(id).controllerPort));
        List<Integer> disks = IntStream.range(0, isBroker ? config.numDisksPerBroker() : 1).boxed().toList();
        settings.put("log.dirs", joined(disks, disk -> node.folder.resolve("disk-" + disk).toString()));
        settings.putAll(config.perServerOverrideProperties().getOrDefault(node.id, Map.of()));
    }

    /** The levels with which Kafka would format the test's cluster. */
    private String features() {
        Map<String, Short> levels = new TreeMap<>(Map.of("metadata.version", config.metadataVersion().featureLevel()));
        for (Feature feature : Feature.PRODUCTION_FEATURES) {
            levels.put(feature.featureName(), feature.defaultLevel(config.metadataVersion()));
        }
        // Its voters are fixed.
        levels.put("kraft.version", (short) 0);
        config.features().forEach((feature, level) -> levels.put(feature.featureName(), level));
        return joined(levels.entrySet(), level -> level.getKey() + "=" + level.getValue());
    }

    /** The users are those that the tests' clients have built in. */
    private static void configureLogins(Properties settings, List<String> listeners) {
        settings.put("sasl.enabled.mechanisms", "PLAIN");
        settings.put("sasl.mechanism.inter.broker.protocol", "PLAIN");
        settings.put("sasl.mechanism.controller.protocol", "PLAIN");
        settings.put("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer");
        settings.put("super.users", "User:plain-admin");
        for (String listener : listeners) {
            settings.put("listener.name." + listener.toLowerCase() + ".plain.sasl.jaas.config",
                "org.apache.kafka.common.security.plain.PlainLoginModule required username=\"plain-admin\" "
                + "password=\"plain-admin-secret\" user_plain-admin=\"plain-admin-secret\" "
                + "user_plain-user1=\"plain-user1-secret\";");
        }
    }

    @Override
    public void stop() {
        stopped = true;
        nodes.values().forEach(Node::kill);
    }

    /** Deletes the nodes' folders. */
    void remove(boolean showsLogs) {
        unchecked(() -> {
            for (Node node : nodes.values()) node.remove(showsLogs);
            return null;
        });
    }

    @Override
    public void shutdownBroker(int id) {
        unchecked(() -> {
            nodes.get(id).stop();
            return null;
        });
    }

    @Override
    public void startBroker(int id) {
        unchecked(() -> {
            if (!nodes.get(id).isRunning()) nodes.get(id).start();
            return null;
        });
        waitForReadyBrokers();
    }

    // Kafka's test kit waits by looking into its brokers. These methods ask as a client.

    @Override
    public void waitForReadyBrokers() {
        waitUntilRegistered(brokerNodes().stream().filter(Node::isRunning).toList());
    }

    private void waitUntilRegistered(List<Node> brokers) {
        if (brokers.isEmpty()) return;
        waitUntil("the brokers listen", () -> brokers.stream().allMatch(Node::listens));
        waitUntil("the brokers are registered", () -> ask(admin -> admin.describeCluster().nodes()).size() >= brokers.size());
    }

    @Override
    public void waitTopicCreation(String topic, int partitions) {
        waitUntil(topic + " has its leaders", () -> describe(topic).filter(found -> found.partitions().size() == partitions
            && found.partitions().stream().allMatch(one -> one.leader() != null && one.leader().id() >= 0)).isPresent());
    }

    @Override
    public void waitTopicDeletion(String topic) {
        waitUntil(topic + " is deleted", () -> !ask(admin -> admin.listTopics().names()).contains(topic));
    }

    @Override
    public void waitAcls(AclBindingFilter filter, Collection<AccessControlEntry> entries) {
        waitUntil("the rules are " + entries, () -> ask(admin -> admin.describeAcls(filter).values()).stream()
            .map(AclBinding::entry).collect(Collectors.toSet()).equals(new HashSet<>(entries)));
    }

    /** A client cannot see how far a broker has read the metadata, so this only leaves the brokers some time. */
    @Override
    public void ensureConsistentMetadata(Collection<KafkaBroker> brokers, Collection<ControllerServer> controllers)
            throws InterruptedException {
        Thread.sleep(300);
    }

    private static void waitUntil(String what, Callable<Boolean> condition) {
        unchecked(() -> {
            TestUtils.waitForCondition(() -> {
                try {
                    return condition.call();
                } catch (IllegalStateException unanswered) {
                    return false;
                }
            }, PATIENCE_MS, "Waited in vain until " + what);
            return null;
        });
    }

    @Override
    public Admin admin(Map<String, Object> settings, boolean asksControllers) {
        return PatientAdmin.around(ClusterInstance.super.admin(settings, asksControllers));
    }

    <T> T ask(Function<Admin, KafkaFuture<T>> question) {
        try (Admin admin = admin(Map.of("default.api.timeout.ms", 10_000, "request.timeout.ms", 5_000))) {
            return unchecked(() -> question.apply(admin).get());
        }
    }

    Optional<TopicDescription> describe(String topic) {
        try {
            return Optional.of(ask(admin -> admin.describeTopics(List.of(topic)).allTopicNames()).get(topic));
        } catch (IllegalStateException unknown) {
            return Optional.empty();
        }
    }

    private static <T> T unchecked(Callable<T> work) {
        try {
            return work.call();
        } catch (Exception failure) {
            throw new IllegalStateException(failure);
        }
    }

    private static <T> String joined(Collection<T> items, Function<T, String> text) {
        return items.stream().map(text).collect(Collectors.joining(","));
    }

    private List<Node> brokerNodes() {
        return nodes.values().stream().filter(node -> node.id != SEPARATE_CONTROLLER).toList();
    }

    @Override
    public Map<Integer, KafkaBroker> brokers() {
        return brokerNodes().stream().collect(Collectors.toMap(node -> node.id, node -> StandIns.broker(this, node)));
    }

    @Override
    public Map<Integer, ControllerServer> controllers() {
        return StandIns.controllers(this);
    }

    @Override
    public Set<Integer> controllerIds() {
        if (!isCombined) return Set.of(SEPARATE_CONTROLLER);
        return nodes.keySet().stream().limit(config.numControllers()).collect(Collectors.toSet());
    }

    @Override
    public String bootstrapServers() {
        return joined(brokerNodes(), node -> "localhost:" + node.port);
    }

    @Override
    public String bootstrapControllers() {
        return joined(controllerIds(), id -> "localhost:" + nodes.get(id).controllerPort);
    }

    @Override
    public List<Integer> brokerBoundPorts() {
        return brokerNodes().stream().map(node -> node.port).toList();
    }

    @Override
    public String clusterId() {
        return ask(admin -> admin.describeCluster().clusterId());
    }

    @Override
    public Type type() {
        return isCombined ? Type.CO_KRAFT : Type.KRAFT;
    }

    @Override
    public ClusterConfig config() {
        return config;
    }

    @Override
    public ListenerName clientListener() {
        return config.brokerListenerName();
    }

    @Override
    public ListenerName controllerListenerName() {
        return config.controllerListenerName();
    }

    @Override
    public Set<GroupProtocol> supportedGroupProtocols() {
        return Set.of(GroupProtocol.CLASSIC, GroupProtocol.CONSUMER);
    }

    @Override
    public Optional<FaultHandlerException> firstFatalException() {
        return Optional.empty();
    }

    @Override
    public Optional<FaultHandlerException> firstNonFatalException() {
        return Optional.empty();
    }

    @Override
    public boolean started() {
        return !nodes.isEmpty();
    }

    @Override
    public boolean stopped() {
        return stopped;
    }
}
