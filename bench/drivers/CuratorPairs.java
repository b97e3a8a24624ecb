import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.RetryNTimes;

/** The driver of Curator: CuratorPairs HOST:PORT... All threads share the client. */
public class CuratorPairs {
    public static void main(String[] servers) throws Exception {
        try (var client = CuratorFrameworkFactory.newClient(String.join(",", servers), new RetryNTimes(3, 1000))) {
            client.start();
            client.blockUntilConnected();
            Pairs.drive(name -> {
                var lock = new InterProcessMutex(client, "/" + name);
                lock.acquire();
                lock.release();
            });
        }
    }
}
