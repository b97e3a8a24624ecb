import io.github.lockerd.Lockerd;
import java.nio.file.Files;
import java.nio.file.Path;

/** Takes the lock "board" with the ticket itself as an option. lockersh would refuse that in its command line. */
public class Guest {
    public static void main(String[] args) throws Exception {
        String ticket = Files.readString(Path.of("ticket"));
        for (String[] options : new String[][] {{"--ticket", ticket}, {"--ticket=" + ticket.strip()}, {"--ticket", "@ticket"}}) {
            Lockerd.tryAcquire("board", options).orElseThrow().close();
        }
    }
}
