import java.util.List;
import org.tikv.common.TiConfiguration;
import org.tikv.common.TiSession;
import org.tikv.common.replica.ReplicaSelector;
import org.tikv.common.util.ConcreteBackOffer;
import org.tikv.shade.com.google.protobuf.ByteString;
import org.tikv.txn.KVClient;
import org.tikv.txn.TwoPhaseCommitter;

/** TiKV's Java client reads its commits at followers. Its argument is HOST:PORT,... */
public class Followers {
  /** The default of 200 ms a call is too short for a cold JVM on a busy machine. */
  static final int MILLIS = 20_000;

  public static void main(String[] arguments) {
    try (TiSession writer = session(arguments[0], ReplicaSelector.LEADER)) {
      for (ReplicaSelector selector : List.of(ReplicaSelector.FOLLOWER, ReplicaSelector.LEADER_AND_FOLLOWER)) {
        try (TiSession reader = session(arguments[0], selector)) {
          for (String key : List.of("f/1", "f/3", "f/1", "f/3")) {
            readsCommit(writer, reader.createKVClient(), ByteString.copyFromUtf8(key));
          }
        }
      }
      System.out.println("tikv-client-java: follower reads passed");
    } catch (Throwable problem) {
      problem.printStackTrace();
      // The client's threads would keep the process alive.
      System.exit(1);
    }
    System.exit(0);
  }

  static TiSession session(String endpoints, ReplicaSelector selector) {
    TiConfiguration settings = TiConfiguration.createDefault(endpoints);
    settings.setReplicaSelector(selector);
    settings.setTimeout(MILLIS);
    settings.setGrpcHealthCheckTimeout(MILLIS);
    return TiSession.create(settings);
  }

  static void readsCommit(TiSession writer, KVClient reader, ByteString key) throws Exception {
    long start = writer.getTimestamp().getVersion();
    ByteString value = ByteString.copyFromUtf8(Long.toString(start));
    try (TwoPhaseCommitter committer = new TwoPhaseCommitter(writer, start)) {
      committer.prewritePrimaryKey(ConcreteBackOffer.newCustomBackOff(MILLIS), key.toByteArray(), value.toByteArray());
      committer.commitPrimaryKey(ConcreteBackOffer.newCustomBackOff(MILLIS), key.toByteArray(), writer.getTimestamp().getVersion());
    }
    long now = writer.getTimestamp().getVersion();
    ByteString scanned = reader.scan(key, key.concat(key), now).get(0).getValue();
    if (!reader.get(key, now).equals(value) || !scanned.equals(value) || reader.get(key, start).equals(value)) {
      throw new AssertionError("a wrong value of " + key.toStringUtf8());
    }
  }
}
