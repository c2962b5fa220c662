import java.util.List;
import java.util.stream.Stream;
import org.apache.kafka.common.test.ClusterInstance;
import org.apache.kafka.common.test.api.ClusterConfig;
import org.apache.kafka.common.test.api.Type;
import org.apache.kafka.common.test.junit.ClusterTestExtensions;
import org.junit.jupiter.api.extension.AfterEachCallback;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.ConditionEvaluationResult;
import org.junit.jupiter.api.extension.ExecutionCondition;
import org.junit.jupiter.api.extension.Extension;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.ParameterContext;
import org.junit.jupiter.api.extension.ParameterResolver;
import org.junit.jupiter.api.extension.TestTemplateInvocationContext;
import org.junit.jupiter.api.extension.TestTemplateInvocationContextProvider;
import org.junit.platform.commons.support.ReflectionSupport;

/** The JUnit extension. Kafka's own extension reads a test's annotations; this one replaces each cluster it proposes with an external one. */
public final class ClusterProvider implements TestTemplateInvocationContextProvider {
    private final ClusterTestExtensions kafka = new ClusterTestExtensions();

    /** The name of a test's folder. Brackets are awkward in a shell. */
    static String folder(String test) {
        return test.replace('[', '-').replace("]", "");
    }

    @Override
    public boolean supportsTestTemplate(ExtensionContext context) {
        return true;
    }

    @Override
    public Stream<TestTemplateInvocationContext> provideTestTemplateInvocationContexts(ExtensionContext context) {
        String method = context.getRequiredTestClass().getSimpleName() + "." + context.getRequiredTestMethod().getName();
        List<TestTemplateInvocationContext> proposed = kafka.provideTestTemplateInvocationContexts(context).toList();
        return proposed.stream().map(original -> {
            String name = proposed.size() == 1 ? method : method + "[" + (proposed.indexOf(original) + 1) + "]";
            Type type = (Boolean) field(original, "isCombined") ? Type.CO_KRAFT : Type.KRAFT;
            ClusterConfig config = (ClusterConfig) field(original, "clusterConfig");
            return new Invocation(name, new ExternalCluster(config, type, Runner.WORK.resolve(folder(name))));
        });
    }

    private static Object field(Object owner, String name) {
        try {
            return ReflectionSupport.tryToReadFieldValue(owner.getClass().getDeclaredField(name), owner).get();
        } catch (Exception e) {
            throw new IllegalStateException("Kafka's test framework has changed: cannot read " + name, e);
        }
    }

    /** One test method on one cluster. */
    private record Invocation(String name, ExternalCluster cluster)
            implements TestTemplateInvocationContext, ExecutionCondition, BeforeEachCallback, AfterEachCallback, ParameterResolver {
        @Override
        public String getDisplayName(int index) {
            return name;
        }

        @Override
        public List<Extension> getAdditionalExtensions() {
            return List.of(this);
        }

        @Override
        public ConditionEvaluationResult evaluateExecutionCondition(ExtensionContext context) {
            return ExpectedFailure.of(name).filter(entry -> !Runner.runsListed)
                .map(entry -> ConditionEvaluationResult.disabled(entry.reason())).orElse(ConditionEvaluationResult.enabled(null));
        }

        @Override
        public void beforeEach(ExtensionContext context) {
            if (cluster.config().isAutoStart()) cluster.start();
        }

        @Override
        public void afterEach(ExtensionContext context) {
            cluster.stop();
        }

        @Override
        public boolean supportsParameter(ParameterContext parameter, ExtensionContext context) {
            return parameter.getParameter().getType() == ClusterInstance.class;
        }

        @Override
        public Object resolveParameter(ParameterContext parameter, ExtensionContext context) {
            return cluster;
        }
    }
}
