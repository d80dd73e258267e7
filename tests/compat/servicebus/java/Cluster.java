import com.azure.core.amqp.AmqpRetryOptions;
import com.azure.core.util.BinaryData;
import com.azure.core.util.UrlBuilder;
import com.azure.messaging.servicebus.ServiceBusClientBuilder;
import com.azure.messaging.servicebus.administration.*;
import java.io.IOException;
import java.net.URI;
import java.time.Duration;
import java.util.*;

/** The three nodes of `duramen dev`. */
final class Cluster {

  private final Process process;
  private final Iterator<String> events;
  private final Map<Object, Map<?, ?>> nodes = new HashMap<>();

  Cluster() throws IOException {
    process = new ProcessBuilder(System.getenv("DURAMEN"), "dev", "--json", "--port", "0")
      .redirectError(ProcessBuilder.Redirect.INHERIT)
      .start();
    Runtime.getRuntime().addShutdownHook(new Thread(process::destroy));
    events = process.inputReader().lines().iterator();
    await("ready");
  }

  private void await(String kind) {
    while (true) {
      Map<?, ?> event = BinaryData.fromString(events.next()).toObject(Map.class);
      if (event.get("event").equals("node")) nodes.put(event.get("node"), event);
      if (event.get("event").equals(kind)) return;
    }
  }

  /** Returns when the node's next process has started. */
  void kill(int node) {
    ProcessHandle.of(((Number) nodes.get(node).get("pid")).longValue())
      .orElseThrow()
      .destroyForcibly();
    await("node");
  }

  URI address() {
    return URI.create("amqp://" + nodes.get(1).get("amqp"));
  }

  ServiceBusClientBuilder client(int node) {
    var retries = new AmqpRetryOptions()
      .setTryTimeout(Duration.ofSeconds(10))
      .setDelay(Duration.ofMillis(100))
      .setMaxRetries(1);
    return new ServiceBusClientBuilder()
      .connectionString((String) nodes.get(node).get("servicebus"))
      .retryOptions(retries);
  }

  /** Without the policy, the client would use HTTPS and port 443. */
  ServiceBusAdministrationClient admin() {
    return new ServiceBusAdministrationClientBuilder()
      .connectionString((String) nodes.get(1).get("servicebus"))
      .addPolicy((call, next) -> {
        var request = call.getHttpRequest();
        request.setUrl(UrlBuilder.parse(request.getUrl()).setScheme("http").setPort(address().getPort()).toString());
        return next.process();
      })
      .buildClient();
  }

  void stop() throws InterruptedException {
    process.toHandle().destroy();
    process.waitFor();
  }
}
