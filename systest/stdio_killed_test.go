package systest

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/systest/farm"
)

func TestExitUnderALockInNodeIsNoSuccess(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	needInterpreters(t, "node")
	d := newDesk(t)
	d.use(start(t, farm.Options{}).Nodes[0])
	d.env = append(d.env, "NODE_CLIENT="+must1(filepath.Abs(nodeClient))(t))
	must(t, os.WriteFile(d.path("work.mjs"), []byte(`import { withLock } from "./lockerd.mjs";
		await withLock("work", () => new Promise(() => setTimeout(() => eval(process.argv[2]))), { options: ["--job", "j"] });`), 0o600))
	d.expect(0, "", `cp "$NODE_CLIENT" .`)
	const check = " 2>/dev/null || :; lockersh --lock work --quiet true; lockctl jobs --lock work --check"
	d.expect(1, "has ended without an exit status", "node work.mjs 'process.exit(0)'"+check)
	d.expect(1, "exit 3", "node work.mjs 'process.exit(3)'"+check)
	d.expect(1, "exit 1", "node work.mjs 'throw 7'"+check)

	// Another program with the same implied name does not close the unknown result.
	d.expect(1, `FAILED .* exit 0 .* 0 of 2 failed, but a status is missing\n.*node once.mjs has ended without an exit status.*Node's withLock.*was another job`,
		`echo 'import { withLock } from "./lockerd.mjs";
			await withLock("db", () => process.exit(0), { options: ["--once", "1h", "--once-retry"] });' >once.mjs
		node once.mjs; lockersh --lock db --once 1h --once-retry true; lockctl jobs --lock db --check`)
}

// A killed caller only closes lockersh's input, so the clients must have sent a failure in advance. The job has no
// name, and so no anchor. Its helper is stopped, so that the status always arrives after the next grant.
func TestKilledProgramInJavaOrNodeHasFailed(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for _, c := range []struct{ tool, file, text, build, run string }{
		{"javac", "Work.java", `import io.github.lockerd.Lockerd;
		public class Work {
			public static void main(String[] args) throws Exception {
				try (var lock = Lockerd.acquire("work")) {
					lock.status(1);
					System.out.println("held");
					Thread.sleep(100_000);
				}
			}
		}`, `javac -d . "$JAVA_CLIENT" Work.java`, "java -XX:-UsePerfData Work"},
		{
			"node", "work.mjs", `import { withLock } from "./lockerd.mjs";
			await withLock("work", () => new Promise((resolve) => { console.log("held"); setTimeout(resolve, 100_000); }));`,
			`cp "$NODE_CLIENT" .`, "node work.mjs",
		},
	} {
		t.Run(c.tool, func(t *testing.T) {
			t.Parallel()
			needInterpreters(t, c.tool)
			d := newDesk(t)
			d.use(start(t, farm.Options{}).Nodes[0])
			d.env = append(d.env, "JAVA_CLIENT="+must1(filepath.Abs(javaClient))(t), "NODE_CLIENT="+must1(filepath.Abs(nodeClient))(t))
			must(t, os.WriteFile(d.path(c.file), []byte(c.text), 0o600))
			d.expect(0, "^$", c.build)
			d.expect(0, "", awaitFunction+c.run+` >out & await grep -qs held out; helper=$(pgrep -P $! lockersh)
				kill -STOP $helper; kill -9 $!; lockersh --lock work --timeout 1m true && ran=1; kill -CONT $helper; [ "$ran" ]`)
			const check = "lockctl jobs --lock work --check"
			d.awaitOutput("has failed", check+" 2>&1 || :")
			d.expect(1, `has failed at .*: exit 1; a later run has succeeded, but was no repetition`, check)
		})
	}
}
