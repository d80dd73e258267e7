import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.regex.Pattern;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.springframework.amqp.AmqpRejectAndDontRequeueException;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.QueueBuilder;
import org.springframework.amqp.rabbit.annotation.Argument;
import org.springframework.amqp.rabbit.annotation.EnableRabbit;
import org.springframework.amqp.rabbit.annotation.Exchange;
import org.springframework.amqp.rabbit.annotation.Queue;
import org.springframework.amqp.rabbit.annotation.QueueBinding;
import org.springframework.amqp.rabbit.annotation.RabbitListener;
import org.springframework.amqp.rabbit.config.SimpleRabbitListenerContainerFactory;
import org.springframework.amqp.rabbit.connection.CachingConnectionFactory;
import org.springframework.amqp.rabbit.connection.CorrelationData;
import org.springframework.amqp.rabbit.core.RabbitAdmin;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;

/** An application with Spring AMQP. Only the address is specific to Duramen. */
class SpringTest {
    static final BlockingQueue<String> EVENTS = new LinkedBlockingQueue<>();
    static final BlockingQueue<String> DONE = new LinkedBlockingQueue<>();
    static Process cluster;
    static String address;
    static AnnotationConfigApplicationContext context;
    static RabbitTemplate template;

    @Configuration
    @EnableRabbit
    static class Application {
        @Bean
        CachingConnectionFactory connections() {
            var connections = new CachingConnectionFactory();
            connections.setAddresses(address);
            connections.setPublisherConfirmType(CachingConnectionFactory.ConfirmType.CORRELATED);
            connections.setPublisherReturns(true);
            return connections;
        }

        @Bean
        RabbitAdmin admin() {
            return new RabbitAdmin(connections());
        }

        @Bean
        SimpleRabbitListenerContainerFactory rabbitListenerContainerFactory() {
            var factory = new SimpleRabbitListenerContainerFactory();
            factory.setConnectionFactory(connections());
            return factory;
        }

        @Bean
        org.springframework.amqp.core.Queue waiting() {
            return QueueBuilder.durable("waiting").ttl(200).deadLetterExchange("").deadLetterRoutingKey("flaky").build();
        }

        @RabbitListener(bindings = @QueueBinding(value = @Queue, exchange = @Exchange(name = "events", type = "topic"), key = "order.#"))
        void onEvent(String event) {
            EVENTS.add(event);
        }

        @RabbitListener(queuesToDeclare = @Queue("upper"), concurrency = "2")
        String upper(String text) {
            return text.toUpperCase();
        }

        @RabbitListener(queuesToDeclare = @Queue(name = "flaky", arguments = {
            @Argument(name = "x-dead-letter-exchange", value = ""),
            @Argument(name = "x-dead-letter-routing-key", value = "waiting")}))
        void failTwice(Message message) {
            List<Map<String, ?>> deaths = message.getMessageProperties().getXDeathHeader();
            if (deaths == null || (Long) deaths.get(0).get("count") < 2) {
                throw new AmqpRejectAndDontRequeueException("not yet");
            }
            DONE.add(new String(message.getBody()));
        }
    }

    @BeforeAll
    static void start() throws Exception {
        String program = System.getenv().getOrDefault("DURAMEN", "duramen");
        cluster = new ProcessBuilder(program, "dev", "--nodes", "3", "--port", "0", "--json").start();
        var output = cluster.inputReader();
        for (String line; !(line = output.readLine()).contains("\"event\":\"ready\""); ) {
            var found = Pattern.compile("\"amqp\":\"([^\"]+)\"").matcher(line);
            address = found.find() ? found.group(1) : address;
        }
        context = new AnnotationConfigApplicationContext(Application.class);
        template = new RabbitTemplate(context.getBean(CachingConnectionFactory.class));
        template.setMandatory(true);
        template.setReplyTimeout(60_000);
    }

    @AfterAll
    static void stop() {
        try (var closed = context) {
            template.stop();
        } finally {
            cluster.destroy();
            cluster.onExit().join();
        }
    }

    @Test
    void anonymousQueueReceivesEventsInOrder() throws Exception {
        // All messages use one channel.
        template.invoke(channel -> {
            for (int number = 0; number < 1000; number++) {
                channel.convertAndSend("events", "order.created", "event " + number);
            }
            channel.waitForConfirmsOrDie(60_000);
            return null;
        });
        for (int number = 0; number < 1000; number++) {
            assertEquals("event " + number, EVENTS.poll(60, SECONDS));
        }
    }

    @Test
    void unroutableMessageIsReturnedBeforeItsConfirm() throws Exception {
        var sent = new CorrelationData();
        template.convertAndSend("events", "unknown", "lost", sent);
        assertTrue(sent.getFuture().get(60, SECONDS).ack());
        assertEquals(312, sent.getReturned().getReplyCode());
    }

    @Test
    void requestGetsItsReply() {
        assertEquals("HELLO", template.convertSendAndReceive("upper", "hello"));
    }

    @Test
    void rejectedMessageIsRetriedAfterADelay() throws Exception {
        template.convertAndSend("flaky", "third time");
        assertEquals("third time", DONE.poll(60, SECONDS));
    }

    @Test
    void adminDeclaresAndDeletesAQueue() {
        var admin = context.getBean(RabbitAdmin.class);
        admin.declareQueue(QueueBuilder.durable("polled").quorum().build());
        template.convertAndSend("polled", "one");
        assertEquals("one", template.receiveAndConvert("polled", 60_000));
        assertTrue(admin.deleteQueue("polled"));
        assertNull(admin.getQueueInfo("polled"));
    }
}
