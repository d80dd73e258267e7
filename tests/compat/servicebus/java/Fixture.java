import static org.junit.jupiter.api.Assertions.*;

import com.azure.messaging.servicebus.*;
import com.azure.messaging.servicebus.ServiceBusClientBuilder.ServiceBusReceiverClientBuilder;
import com.azure.messaging.servicebus.administration.ServiceBusAdministrationClient;
import com.azure.messaging.servicebus.models.*;
import java.time.*;
import java.util.*;
import org.junit.jupiter.api.*;

/** Gives each class a cluster, and each test a connection and a name for its entities. */
@Timeout(value = 30, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
abstract class Fixture {

  static Cluster cluster;
  static ServiceBusAdministrationClient admin;
  private final Deque<AutoCloseable> opened = new ArrayDeque<>();
  ServiceBusClientBuilder client;
  String name;

  @BeforeAll
  @Timeout(value = 30, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
  static void start() throws Exception {
    cluster = new Cluster();
    admin = cluster.admin();
  }

  @AfterAll
  @Timeout(30)
  static void stop() throws Exception {
    cluster.stop();
  }

  @BeforeEach
  void connect(TestInfo test) {
    name = test.getTestMethod().orElseThrow().getName().toLowerCase(Locale.ROOT);
    client = cluster.client(1);
  }

  @AfterEach
  @Timeout(30)
  void disconnect() throws Exception {
    while (!opened.isEmpty()) opened.pop().close();
  }

  <T extends AutoCloseable> T own(T it) {
    opened.push(it);
    return it;
  }

  ServiceBusSenderClient sender() {
    return own(client.sender().queueName(name).buildClient());
  }

  void send(String... bodies) {
    sender().sendMessages(Arrays.stream(bodies).map(ServiceBusMessage::new).toList());
  }

  ServiceBusReceiverClientBuilder from(String queue) {
    return client.receiver().queueName(queue).maxAutoLockRenewDuration(Duration.ZERO);
  }

  ServiceBusReceiverClient receiver() {
    return own(from(name).buildClient());
  }

  ServiceBusReceiverClient deadLetters() {
    return own(from(name).subQueue(SubQueue.DEAD_LETTER_QUEUE).buildClient());
  }

  static ServiceBusReceivedMessage expect(ServiceBusReceiverClient receiver, String body) {
    var messages = receiver.receiveMessages(1, Duration.ofSeconds(20)).stream().toList();
    assertEquals(List.of(body), bodies(messages));
    return messages.get(0);
  }

  static List<String> peek(ServiceBusReceiverClient receiver) {
    return bodies(receiver.peekMessages(250, 0).stream().toList());
  }

  private static List<String> bodies(List<ServiceBusReceivedMessage> messages) {
    return messages
      .stream()
      .map(it -> it.getBody().toString())
      .toList();
  }
}
