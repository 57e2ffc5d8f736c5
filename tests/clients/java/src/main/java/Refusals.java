import static java.nio.charset.StandardCharsets.US_ASCII;

import com.surftools.BeanstalkClient.Client;
import com.surftools.BeanstalkClientImpl.ClientImpl;
import java.net.URI;
import java.util.function.Supplier;

/** Prints how the Java client reports refusals. See tests/clients/README.md. */
public final class Refusals {
    private static void report(String command, Supplier<Object> call) {
        try {
            System.out.println(command + " returns " + call.get());
        } catch (RuntimeException error) {
            System.out.println(command + " fails: " + error.getClass().getSimpleName() + ": " + error.getMessage());
        }
    }

    public static void main(String[] args) {
        URI address = URI.create("tcp://" + System.getenv("ADDR"));
        long job = Long.parseLong(System.getenv("FOREIGN_JOB"));
        Client client = new ClientImpl(address.getHost(), address.getPort());
        if (System.getenv("LIST_ONLY") != null) {
            for (String tube : client.listTubes()) {
                System.out.println("ok " + tube + " " + client.statsTube(tube).get("current-jobs-ready").trim());
            }
            return;
        }
        client.useTube("foreign");
        client.watch("foreign");
        report("put", () -> client.put(0, 0, 60, "refused".getBytes(US_ASCII)));
        report("reserve", () -> client.reserve(null));
        report("delete", () -> client.delete(job));
        report("stats-job", () -> client.statsJob(job));
        client.useTube("own");
        client.put(0, 0, 60, "allowed".getBytes(US_ASCII));
        System.out.println("ok allowed command");
    }
}
