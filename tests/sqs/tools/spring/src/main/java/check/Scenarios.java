package check;

import io.awspring.cloud.sqs.annotation.SqsListener;
import io.awspring.cloud.sqs.listener.SqsHeaders.MessageSystemAttributes;
import io.awspring.cloud.sqs.operations.SqsTemplate;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.stream.IntStream;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.messaging.Message;
import org.springframework.messaging.support.MessageBuilder;

/** Exits with 0 if every scenario passes. No queue exists beforehand: Spring creates them all. */
@SpringBootApplication
public class Scenarios {
    public record Order(String customer, int number) {}

    private static final List<String> GROUPS = List.of("a", "b", "c");

    private final BlockingQueue<Message<Order>> standard = new LinkedBlockingQueue<>();
    private final BlockingQueue<Message<Order>> fifo = new LinkedBlockingQueue<>();
    private final SqsTemplate template;

    Scenarios(SqsTemplate template) {
        this.template = template;
    }

    public static void main(String[] arguments) {
        // Closing the context waits for the listeners' acknowledgements.
        try (var context = SpringApplication.run(Scenarios.class, arguments)) {
            var prefix = context.getEnvironment().getRequiredProperty("check.prefix");
            var scenarios = context.getBean(Scenarios.class);
            scenarios.standardTemplate(prefix + "-template");
            scenarios.fifoTemplate(prefix + "-template.fifo");
            scenarios.standardListener(prefix + "-listener");
            scenarios.fifoListener(prefix + "-listener.fifo");
        } catch (Exception | AssertionError error) {
            error.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }

    // A short poll timeout shortens the shutdown, which waits for the last poll.
    @SqsListener(value = "${check.prefix}-listener", pollTimeoutSeconds = "2")
    void onStandard(Message<Order> message) {
        standard.add(message);
    }

    @SqsListener(value = "${check.prefix}-listener.fifo", pollTimeoutSeconds = "2")
    void onFifo(Message<Order> message) {
        fifo.add(message);
    }

    void standardTemplate(String queue) {
        var order = new Order("Zoë 世界", 1);
        Map<String, Object> headers = Map.of("tenant", "grün", "attempts", 42);
        UUID id = template.send(to -> to.queue(queue).payload(order).headers(headers)).messageId();
        var message = receive(queue);
        expect(order, message.getPayload());
        expect(id, message.getHeaders().getId());
        headers.forEach((name, value) -> expect(value, message.getHeaders().get(name)));
        expect("1", message.getHeaders().get(MessageSystemAttributes.SQS_APPROXIMATE_RECEIVE_COUNT));
    }

    void fifoTemplate(String queue) {
        // The second message is a duplicate, so the third must follow the first.
        for (int number : List.of(0, 0, 1)) {
            template.send(to -> to.queue(queue).payload(new Order("a", number))
                    .messageGroupId("a").messageDeduplicationId("order-" + number));
        }
        for (int number : List.of(0, 1)) {
            var message = receive(queue);
            expect(new Order("a", number), message.getPayload());
            expect("a", message.getHeaders().get(MessageSystemAttributes.SQS_MESSAGE_GROUP_ID_HEADER));
            expect("order-" + number,
                    message.getHeaders().get(MessageSystemAttributes.SQS_MESSAGE_DEDUPLICATION_ID_HEADER));
        }
    }

    void standardListener(String queue) throws InterruptedException {
        GROUPS.forEach(customer -> sendOrders(queue, customer, "tenant"));
        var received = take(standard, 10 * GROUPS.size());
        for (var customer : GROUPS) {
            var orders = withHeader(received, "tenant", customer);
            orders.sort((left, right) -> left.number() - right.number());
            expect(orders(customer), orders);
        }
    }

    void fifoListener(String queue) throws InterruptedException {
        var header = MessageSystemAttributes.SQS_MESSAGE_GROUP_ID_HEADER;
        GROUPS.forEach(group -> sendOrders(queue, group, header));
        var received = take(fifo, 10 * GROUPS.size());
        GROUPS.forEach(group -> expect(orders(group), withHeader(received, header, group)));
    }

    private Message<Order> receive(String queue) {
        return template.receive(from -> from.queue(queue).pollTimeout(Duration.ofSeconds(20)), Order.class)
                .orElseThrow();
    }

    private void sendOrders(String queue, String customer, String header) {
        var messages = orders(customer).stream()
                .map(order -> MessageBuilder.withPayload(order).setHeader(header, customer).build())
                .toList();
        expect(messages.size(), template.sendMany(queue, messages).successful().size());
    }

    private static List<Order> orders(String customer) {
        return IntStream.range(0, 10).mapToObj(number -> new Order(customer, number)).toList();
    }

    private static List<Order> withHeader(List<Message<Order>> messages, String header, String value) {
        return new ArrayList<>(messages.stream()
                .filter(message -> value.equals(message.getHeaders().get(header)))
                .map(Message::getPayload)
                .toList());
    }

    private static List<Message<Order>> take(BlockingQueue<Message<Order>> source, int count)
            throws InterruptedException {
        var messages = new ArrayList<Message<Order>>();
        while (messages.size() < count) {
            var message = source.poll(60, TimeUnit.SECONDS);
            if (message == null) {
                throw new AssertionError("received " + messages.size() + " of " + count + " messages");
            }
            messages.add(message);
        }
        return messages;
    }

    private static void expect(Object expected, Object actual) {
        if (!Objects.equals(expected, actual)) {
            throw new AssertionError("expected " + expected + ", got " + actual);
        }
    }
}
