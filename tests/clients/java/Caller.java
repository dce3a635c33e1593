import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KV;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.stream.Stream;

/** Puts keys with jetcd until it is killed: {@code Caller ENDPOINTS TIMEOUT_MS INTERVAL_MS}. See bench/callers.py. */
class Caller {
    public static void main(String[] arguments) throws InterruptedException {
        String[] endpoints = Stream.of(arguments[0].split(",")).map(address -> "http://" + address).toArray(String[]::new);
        long timeoutMs = Long.parseLong(arguments[1]);
        long intervalMs = Long.parseLong(arguments[2]);
        try (Client client = Client.builder().endpoints(endpoints).build()) {
            KV kv = client.getKVClient();
            while (!System.out.checkError()) {
                long start = micros();
                String outcome = "ok";
                try {
                    kv.put(ByteSequence.from("java", UTF_8), ByteSequence.from(Long.toString(start), UTF_8))
                            .get(timeoutMs, TimeUnit.MILLISECONDS);
                } catch (ExecutionException | TimeoutException error) {
                    outcome = error.toString().replace('\n', ' ');
                }
                System.out.println("0 " + start + " " + micros() + " " + outcome);
                Thread.sleep(intervalMs);
            }
        }
    }

    private static long micros() {
        return ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now());
    }
}
