import java.io.FileWriter;
import java.io.IOException;
import java.io.PrintWriter;
import java.util.HashMap;
import java.util.Map;

import org.junit.platform.engine.DiscoverySelector;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.UniqueId;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.Launcher;
import org.junit.platform.launcher.LauncherDiscoveryRequest;
import org.junit.platform.launcher.TestExecutionListener;
import org.junit.platform.launcher.TestIdentifier;
import org.junit.platform.launcher.TestPlan;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;

/**
 * `Runner RESULTS CLASS METHOD[CASE]...` runs tests of one class. The file RESULTS gets a line for each test that has
 * ended: its name, its milliseconds, and "passed" or the reason of its failure, with tabs between them. Tests of tools
 * capture the standard output, so the results cannot go there.
 */
public final class Runner {
    public static void main(String[] args) throws IOException {
        Runtime.getRuntime().addShutdownHook(
            new Thread(() -> ProcessHandle.current().descendants().forEach(ProcessHandle::destroyForcibly)));
        Launcher launcher = LauncherFactory.create();
        Map<String, UniqueId> methods = methodsOf(launcher, args[1]);
        try (PrintWriter results = new PrintWriter(new FileWriter(args[0]), true)) {
            for (int i = 2; i < args.length; i++) {
                String[] methodAndCase = args[i].split("[\\[\\]]");
                UniqueId id = methods.get(methodAndCase[0]).append("test-template-invocation", "#" + methodAndCase[1]);
                Outcome outcome = new Outcome();
                long began = System.nanoTime();
                System.err.println("== " + args[i]);
                launcher.execute(request(DiscoverySelectors.selectUniqueId(id)), outcome);
                results.println(args[i] + "\t" + (System.nanoTime() - began) / 1_000_000 + "\t" + outcome);
            }
        }
        // Tests leave threads of their clients behind.
        System.exit(0);
    }

    private static Map<String, UniqueId> methodsOf(Launcher launcher, String className) {
        TestPlan plan = launcher.discover(request(DiscoverySelectors.selectClass(className)));
        Map<String, UniqueId> methods = new HashMap<>();
        for (TestIdentifier root : plan.getRoots()) {
            for (TestIdentifier test : plan.getDescendants(root)) {
                if (test.getSource().orElse(null) instanceof MethodSource method
                        && method.getClassName().equals(className)) {
                    methods.putIfAbsent(method.getMethodName(), test.getUniqueIdObject());
                }
            }
        }
        return methods;
    }

    private static LauncherDiscoveryRequest request(DiscoverySelector selector) {
        return LauncherDiscoveryRequestBuilder.request().selectors(selector).configurationParameters(Map.of(
            "junit.jupiter.extensions.autodetection.enabled", "true",
            "junit.jupiter.extensions.autodetection.exclude", "org.apache.kafka.common.test.junit.ClusterTestExtensions",
            "junit.jupiter.execution.timeout.default", "120 s",
            // An interrupt does not end a read from a socket, so a test that hangs is left behind in its thread.
            "junit.jupiter.execution.timeout.thread.mode.default", "SEPARATE_THREAD")).build();
    }

    private static final class Outcome implements TestExecutionListener {
        private boolean hasRun;
        private Throwable failure;

        @Override
        public void executionFinished(TestIdentifier test, TestExecutionResult result) {
            hasRun |= test.isTest();
            if (failure == null && result.getThrowable().isPresent()) {
                failure = result.getThrowable().get();
                failure.printStackTrace();
            }
        }

        @Override
        public String toString() {
            if (failure != null) return failure.toString().replaceAll("\\s+", " ");
            return hasRun ? "passed" : "it did not run";
        }
    }
}
