import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.Scanner;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.tikv.common.TiConfiguration;
import org.tikv.common.TiConfiguration.ApiVersion;
import org.tikv.common.TiSession;
import org.tikv.common.exception.RawCASConflictException;
import org.tikv.common.util.Pair;
import org.tikv.kvproto.Kvrpcpb.KvPair;
import org.tikv.raw.RawKVClient;
import org.tikv.shade.com.google.protobuf.ByteString;

/** TiKV's Java client on the raw API, versions 1 and 2. Its arguments are [sharing] HOST:PORT,... */
public class Raw {
  static int checks;

  public static void main(String[] arguments) {
    try {
      if (arguments[0].equals("sharing")) {
        sharing(arguments[1]);
        System.exit(0);
      }
      for (ApiVersion version : List.of(ApiVersion.V1, ApiVersion.V2)) {
        try (TiSession session = TiSession.create(configuration(arguments[0], version));
            RawKVClient client = session.createRawClient()) {
          singleKeys(client);
          ranges(client);
          swaps(client);
        }
      }
      System.out.println("tikv-client-java: " + checks + " checks passed");
    } catch (Throwable problem) {
      problem.printStackTrace();
      // The client's threads would keep the process alive.
      System.exit(1);
    }
    System.exit(0);
  }

  static TiConfiguration configuration(String endpoints, ApiVersion version) {
    TiConfiguration settings = TiConfiguration.createRawDefault(endpoints).setApiVersion(version);
    settings.setEnableAtomicForCAS(true);
    // The defaults, 200 ms a call and 2 s with retries, are too short for a cold JVM on a busy machine.
    int millis = 20_000;
    settings.setTimeout(millis);
    settings.setGrpcHealthCheckTimeout(millis);
    settings.setRawKVReadTimeoutInMS(millis);
    settings.setRawKVWriteTimeoutInMS(millis);
    settings.setRawKVBatchReadTimeoutInMS(millis);
    settings.setRawKVBatchWriteTimeoutInMS(millis);
    return settings;
  }

  static ByteString bytes(String text) {
    return ByteString.copyFromUtf8(text);
  }

  static void equal(String what, Object got, Object want) {
    if (!Objects.equals(got, want)) {
      throw new AssertionError(what + ": got " + got + ", want " + want);
    }
    checks++;
  }

  static List<ByteString> keysOf(List<KvPair> pairs) {
    return pairs.stream().map(KvPair::getKey).toList();
  }

  static void singleKeys(RawKVClient client) {
    ByteString key = bytes("java"), value = bytes("value");
    equal("an absent key", client.get(key), Optional.empty());
    client.put(key, value, 1000);
    equal("a stored key", client.get(key), Optional.of(value));
    equal("a TTL", client.getKeyTTL(key).map(left -> left > 900 && left <= 1000), Optional.of(true));
    client.put(key, ByteString.EMPTY);
    equal("an empty value", client.get(key), Optional.of(ByteString.EMPTY));
    client.delete(key);
    equal("a deleted key", client.get(key), Optional.empty());
    client.put(ByteString.EMPTY, value);
    equal("the empty key", client.get(ByteString.EMPTY), Optional.of(value));
    client.delete(ByteString.EMPTY);
  }

  /** The keys have every first byte, so that they cross all regions. The client sorts lists in place. */
  static void ranges(RawKVClient client) {
    List<ByteString> keys =
        IntStream.range(0, 255).mapToObj(first -> ByteString.copyFrom(new byte[] {(byte) first, 'j'})).toList();
    client.batchPut(keys.stream().collect(Collectors.toMap(key -> key, key -> key)));
    equal("a batch get", client.batchGet(new ArrayList<>(keys)).stream().filter(pair -> pair.getKey().equals(pair.getValue())).count(), 255L);
    equal("a scan", keysOf(client.scan(ByteString.EMPTY, ByteString.EMPTY)), keys);
    equal("a scan with a limit", keysOf(client.scan(keys.get(100), keys.get(200), 30)), keys.subList(100, 130));
    equal("a prefix", keysOf(client.scanPrefix(bytes("a"))), List.of(bytes("aj")));
    equal(
        "a batch scan",
        client.batchScanKeys(List.of(Pair.create(keys.get(1), keys.get(9)), Pair.create(keys.get(110), keys.get(130))), 10),
        List.of(keys.subList(1, 9), keys.subList(110, 120)));
    client.batchDelete(new ArrayList<>(keys.subList(0, 10)));
    client.deleteRange(keys.get(20), ByteString.EMPTY);
    equal("keys left", keysOf(client.scan(ByteString.EMPTY, ByteString.EMPTY)), keys.subList(10, 20));
    client.batchDelete(new ArrayList<>(keys));
  }

  /** The rounds of sharing.py. */
  static void sharing(String endpoints) {
    RawKVClient client = TiSession.create(configuration(endpoints, ApiVersion.V1)).createRawClient();
    List<ByteString> keys = IntStream.range(0, 200).mapToObj(number -> bytes("chunks/0/%03d".formatted(number))).toList();
    client.batchPut(keys.stream().collect(Collectors.toMap(key -> key, key -> ByteString.copyFrom(new byte[1000]))));
    for (Scanner input = new Scanner(System.in); input.hasNextLine(); input.nextLine()) {
      try {
        equal("a scan", keysOf(client.scan(bytes("a"), bytes("d"))), keys);
        System.out.println("ok");
      } catch (RuntimeException problem) {
        System.out.println("error " + problem);
      }
    }
  }

  static void swaps(RawKVClient client) {
    ByteString key = bytes("swap"), one = bytes("one"), two = bytes("two");
    equal("the first put", client.putIfAbsent(key, one), Optional.empty());
    equal("the second put", client.putIfAbsent(key, two), Optional.of(one));
    client.compareAndSet(key, Optional.of(one), two);
    try {
      client.compareAndSet(key, Optional.of(one), one);
      throw new AssertionError("a swap from a stale value succeeds");
    } catch (RawCASConflictException conflict) {
      equal("the value of a conflict", conflict.getPrevValue(), Optional.of(two));
    }
    client.delete(key);
  }
}
