import java.io.File;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;

/** docs/examples/steps.sh in Java. Java cannot call flock(2), so flock(1) locks the fence file. */
class Steps {
    public static void main(String[] args) throws Exception {
        long result = 1;
        for (int step = 1; step <= 200; step++) {
            result = (result * 48271 + step) % 2147483647;
            Thread.sleep(20);
            while (!new File("gate" + (step - 1) / 50).exists()) Thread.sleep(50);
            String file = System.getenv("LOCKERSH_FENCE_FILE");
            Process guard = new ProcessBuilder("flock", file, "cat", file, "-").start();
            record(Long.parseLong(new String(guard.getInputStream().readNBytes(21)).trim()), step, result);
            guard.getOutputStream().close();
            guard.waitFor();
        }
    }

    static void record(long fence, int step, long result) throws Exception {
        Path journal = Path.of("java.journal");
        for (String line : Files.readAllLines(journal)) {
            String[] words = line.split(" ");
            if (Long.parseLong(words[0]) > fence) throw new IllegalStateException("replaced by another holder");
            if (Integer.parseInt(words[1]) == step) return;
        }
        String host = Files.readAllLines(Path.of("/proc/sys/kernel/hostname")).get(0);
        Files.writeString(journal, fence + " " + step + " " + result + " " + host + "\n", StandardOpenOption.APPEND);
    }
}
