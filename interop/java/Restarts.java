import static java.nio.charset.StandardCharsets.UTF_8;
import static java.time.temporal.ChronoUnit.MICROS;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.Response;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.PutOption;
import java.time.Instant;
import java.util.stream.Stream;

/** Makes calls with jetcd until its input ends. ../restarts.py describes them and the output, and names the endpoints. */
public class Restarts {
  static final int CALL_SECONDS = 30;
  static final int LARGE_BYTES = 2_000_000;
  static volatile boolean isOver;

  public static void main(String[] arguments) throws Exception {
    var endpoints = Stream.of(arguments[0].split(",")).map(endpoint -> "http://" + endpoint).toArray(String[]::new);
    var kv = Client.builder().endpoints(endpoints).loadBalancerPolicy("round_robin").build().getKVClient();
    var loops = Stream.of("put", "txn", "read", "read").map(kind -> new Thread(() -> loop(kv, kind))).toList();
    loops.forEach(Thread::start);
    System.in.readAllBytes();
    isOver = true;
    for (var loop : loops) {
      loop.join();
    }
    System.exit(0);
  }

  static void loop(KV kv, String kind) {
    for (int number = 0; !isOver; number++) {
      var key = "written/java/" + kind + "/" + number;
      long began = now();
      String outcome;
      try {
        var header = call(kv, kind, bytes(key)).getHeader();
        outcome = Long.toUnsignedString(header.getMemberId()) + " " + header.getRevision() + " ";
      } catch (Exception error) {
        outcome = "0 0 " + error.toString().replace('\n', ' ');
      }
      System.out.println(kind + " " + key + " " + began + " " + now() + " " + outcome);
    }
  }

  static Response call(KV kv, String kind, ByteSequence key) throws Exception {
    if (kind.equals("put")) {
      return kv.put(key, bytes("v")).get(CALL_SECONDS, SECONDS);
    }
    if (kind.equals("txn")) {
      var holds = new Cmp(bytes("absent"), Cmp.Op.EQUAL, CmpTarget.version(0));
      return kv.txn().If(holds).Then(Op.put(key, bytes("v"), PutOption.DEFAULT)).commit().get(CALL_SECONDS, SECONDS);
    }
    var answer = kv.get(bytes("large/"), GetOption.builder().isPrefix(true).build()).get(CALL_SECONDS, SECONDS);
    if (answer.getKvs().stream().mapToInt(pair -> pair.getValue().size()).sum() != LARGE_BYTES) {
      throw new IllegalStateException("a wrong answer");
    }
    return answer;
  }

  static long now() {
    return MICROS.between(Instant.EPOCH, Instant.now());
  }

  static ByteSequence bytes(String text) {
    return ByteSequence.from(text, UTF_8);
  }
}
