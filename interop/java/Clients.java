import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Election;
import io.etcd.jetcd.auth.Permission;
import io.etcd.jetcd.election.LeaderResponse;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.DeleteOption;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.LeaseOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import java.io.ByteArrayOutputStream;
import java.io.File;
import java.net.URI;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;

/** A script of assertions with jetcd, under TLS and authentication. ../secured.py runs it and names the endpoint. */
public class Clients {
  static final int WAIT_SECONDS = 30;
  static String endpoint;
  static Client root;

  interface Action {
    void run() throws Exception;
  }

  record Step(String name, Action action) {}

  static final List<Step> STEPS = List.of(
      new Step("keys", Clients::keys),
      new Step("transaction", Clients::transaction),
      new Step("watch and compaction", Clients::watchAndCompaction),
      new Step("lease", Clients::lease),
      new Step("election", Clients::election),
      new Step("users and roles", Clients::usersAndRoles),
      new Step("members", Clients::members),
      new Step("maintenance", Clients::maintenance),
      new Step("lock and leader change", Clients::leaderChange));

  public static void main(String[] arguments) throws Exception {
    endpoint = "https://" + arguments[0];
    root = connect("root", System.getenv("INTEROP_PASSWORD"));
    int failed = 0;
    for (var step : STEPS) {
      try {
        step.action().run();
      } catch (Exception | AssertionError error) {
        failed++;
        System.out.println("FAILED " + step.name() + ": " + error);
      }
    }
    System.out.printf("java: %d passed, %d failed%n", STEPS.size() - failed, failed);
    System.exit(failed == 0 ? 0 : 1);
  }

  static void keys() throws Exception {
    var kv = root.getKVClient();
    for (int i = 0; i < 10; i++) {
      put("java/r/" + i, "v" + i);
    }
    var last = GetOption.builder().isPrefix(true).withLimit(2).withSortOrder(GetOption.SortOrder.DESCEND).build();
    var page = await(kv.get(bytes("java/r/"), last));
    expect(page.getKvs().get(1).getValue(), bytes("v8"));
    expect(page.getCount(), 10L);
    expect(page.isMore(), true);
    expect(await(kv.delete(bytes("java/r/"), DeleteOption.builder().isPrefix(true).build())).getDeleted(), 10L);
  }

  static void transaction() throws Exception {
    var key = bytes("java/t");
    for (boolean isFirst : List.of(true, false)) {
      var answer = await(root.getKVClient().txn()
          .If(new Cmp(key, Cmp.Op.EQUAL, CmpTarget.version(0)))
          .Then(Op.put(key, bytes("1"), PutOption.DEFAULT))
          .Else(Op.get(key, GetOption.DEFAULT))
          .commit());
      expect(answer.isSucceeded(), isFirst);
      expect(answer.getGetResponses().isEmpty(), isFirst);
    }
  }

  static void watchAndCompaction() throws Exception {
    long first = put("java/w", "1");
    var changes = watch(bytes("java/w"), first);
    long second = put("java/w", "2");
    expectNext(changes, "PUT 1");
    expectNext(changes, "PUT 2");
    await(root.getKVClient().compact(second));
    expectNext(watch(bytes("java/w"), first), "CompactedException");
  }

  static void lease() throws Exception {
    var leases = root.getLeaseClient();
    long id = grant();
    await(root.getKVClient().put(bytes("java/l"), bytes("x"), PutOption.builder().withLeaseId(id).build()));
    expect(await(leases.keepAliveOnce(id)).getTTL(), 600L);
    expect(await(leases.timeToLive(id, LeaseOption.DEFAULT)).getGrantedTTL(), 600L);
    await(leases.revoke(id));
    expect(await(root.getKVClient().get(bytes("java/l"))).getCount(), 0L);
    expectRefusal(leases.revoke(id), "requested lease not found");
  }

  static void election() throws Exception {
    var elections = root.getElectionClient();
    var name = bytes("java/election");
    var leader = await(elections.campaign(name, grant(), bytes("one"))).getLeader();
    var observed = new LinkedBlockingQueue<String>();
    elections.observe(name, new Election.Listener() {
      public void onNext(LeaderResponse answer) {
        observed.add(answer.getKv().getValue().toString(UTF_8));
      }

      public void onError(Throwable error) {
        observed.add(error.toString());
      }

      public void onCompleted() {}
    });
    expectNext(observed, "one");
    await(elections.proclaim(leader, bytes("two")));
    expectNext(observed, "two");
    await(elections.resign(leader));
    expectRefusal(elections.leader(name), "NoLeaderException");
    expectRefusal(elections.proclaim(leader, bytes("three")), "NotLeaderException");
  }

  static void usersAndRoles() throws Exception {
    var auth = root.getAuthClient();
    ByteSequence name = bytes("ann"), role = bytes("app");
    await(auth.roleAdd(role));
    await(auth.roleGrantPermission(role, bytes("app/"), bytes("app0"), Permission.Type.READWRITE));
    await(auth.userAdd(name, bytes("pw")));
    await(auth.userGrantRole(name, role));
    expect(await(auth.userList()).getUsers(), List.of("ann", "root"));
    expect(await(auth.roleList()).getRoles(), List.of("app", "root"));
    expect(await(auth.userGet(name)).getRoles(), List.of("app"));
    expect(await(auth.roleGet(role)).getPermissions().size(), 1);
    try (var client = connect("ann", "pw")) {
      var ann = client.getKVClient();
      await(ann.put(bytes("app/k"), bytes("v")));
      expectRefusal(ann.get(bytes("other")), "permission denied");
      // This spoils her token, and the client fetches another.
      await(auth.userChangePassword(name, bytes("pw")));
      expect(await(ann.get(bytes("app/k"))).getCount(), 1L);
      await(auth.roleRevokePermission(role, bytes("app/"), bytes("app0")));
      expectRefusal(ann.get(bytes("app/k")), "permission denied");
    }
    await(auth.userRevokeRole(name, role));
    await(auth.roleDelete(role));
    await(auth.userDelete(name));
  }

  static void members() throws Exception {
    var cluster = root.getClusterClient();
    long id = await(cluster.addMember(List.of(URI.create("http://127.0.0.1:1")), true)).getMember().getId();
    await(cluster.updateMember(id, List.of(URI.create("http://127.0.0.1:2"))));
    expect(await(cluster.listMember()).getMembers().size(), 4);
    expect(await(cluster.removeMember(id)).getMembers().size(), 3);
  }

  static void maintenance() throws Exception {
    var maintenance = root.getMaintenanceClient();
    expect(await(maintenance.statusMember(endpoint)).getVersion().startsWith("3."), true);
    expect(await(maintenance.listAlarms()).getAlarms(), List.of());
    await(maintenance.hashKV(endpoint, 0));
    await(maintenance.defragmentMember(endpoint));
    expect(await(maintenance.snapshot(new ByteArrayOutputStream())) > 32, true);
  }

  static void leaderChange() throws Exception {
    var locks = root.getLockClient();
    long lease = grant();
    var held = await(locks.lock(bytes("java/lock"), lease));
    var changes = watch(held.getKey(), held.getHeader().getRevision());
    expectNext(changes, "PUT ");
    System.out.println("kill the leader");
    System.in.read();
    var rival = locks.lock(bytes("java/lock"), grant());
    expect(await(root.getLeaseClient().keepAliveOnce(lease)).getTTL(), 600L);
    expect(rival.isDone(), false);
    await(locks.unlock(held.getKey()));
    await(rival);
    expectNext(changes, "DELETE ");
  }

  static Client connect(String user, String password) throws Exception {
    var ca = new File(System.getenv("INTEROP_CA"));
    return Client.builder().endpoints(endpoint).authority("localhost").sslContext(tls -> tls.trustManager(ca))
        .user(bytes(user)).password(bytes(password)).build();
  }

  static long put(String key, String value) throws Exception {
    return await(root.getKVClient().put(bytes(key), bytes(value))).getHeader().getRevision();
  }

  static long grant() throws Exception {
    return await(root.getLeaseClient().grant(600)).getID();
  }

  /** Each change as its type and value, and each error as its class. */
  static BlockingQueue<String> watch(ByteSequence key, long revision) {
    var seen = new LinkedBlockingQueue<String>();
    root.getWatchClient().watch(key, WatchOption.builder().withRevision(revision).build(),
        answer -> answer.getEvents().forEach(event -> seen.add(event.getEventType() + " " + event.getKeyValue().getValue().toString(UTF_8))),
        (Throwable error) -> seen.add(error.getClass().getSimpleName()));
    return seen;
  }

  static ByteSequence bytes(String text) {
    return ByteSequence.from(text, UTF_8);
  }

  static <T> T await(Future<T> answer) throws Exception {
    return answer.get(WAIT_SECONDS, SECONDS);
  }

  static void expect(Object got, Object wanted) {
    if (!wanted.equals(got)) {
      throw new AssertionError("got " + got + ", want " + wanted);
    }
  }

  static void expectNext(BlockingQueue<String> seen, String wanted) throws Exception {
    expect(seen.poll(WAIT_SECONDS, SECONDS), wanted);
  }

  static void expectRefusal(Future<?> answer, String text) throws Exception {
    try {
      throw new AssertionError("got " + await(answer) + ", want " + text);
    } catch (ExecutionException error) {
      if (!error.toString().contains(text)) {
        throw error;
      }
    }
  }
}
