package simulation

import (
	"cmp"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestMain(m *testing.M) { os.Exit(testenv.Isolated(m).Run()) }

// The gate runs the seeds from 1 to these.
const (
	quickSeeds    = 18
	thoroughSeeds = 80
	mostSeeds     = 240 // make sim goes on while it has missed a goal
	focusedSeeds  = 6   // see tryOutlastedNotices
)

// TestSimulatedFates runs fixed seeds, unless the variables LOCKERD_SIM_* say otherwise: see docs/develop/testing.md.
func TestSimulatedFates(t *testing.T) {
	prepareProcess(t)
	s := &fateSearch{steps: holderSteps(t), seedsWith: make(map[string]int), answers: make(map[answer]int), shortens: os.Getenv("LOCKERD_SIM_SHORTEN") != "no"}
	defer func() {
		if s.seeds > 0 {
			t.Log(s)
		}
	}()
	if text := os.Getenv("LOCKERD_SIM_STORY"); text != "" {
		plan, err := parsePlan(text)
		if err != nil {
			t.Fatal("LOCKERD_SIM_STORY: ", err)
		}
		s.try(t, plan, "")
		if s.faults < len(plan.faults) {
			t.Logf("only %d of %d faults have found a job that they fit", s.faults, len(plan.faults))
		}
		return
	}
	focus, err := parseFocus(os.Getenv("LOCKERD_SIM_FOCUS"))
	if err != nil {
		t.Fatal("LOCKERD_SIM_FOCUS: ", err)
	}
	soak, err := time.ParseDuration(cmp.Or(os.Getenv("LOCKERD_SIM_TIME"), "0"))
	if err != nil {
		t.Fatal("LOCKERD_SIM_TIME: ", err)
	}
	first, count, mustReachAll := seedSetting(t, "LOCKERD_SIM_SEED"), seedSetting(t, "LOCKERD_SIM_SEEDS"), false
	switch {
	case soak != 0:
		first, count = cmp.Or(first, 1+rand.Uint64N(1e12)), math.MaxUint64
	case first != 0, count != 0, testenv.Race: // with the race detector, a seed takes ten times as long
	case testenv.Thorough() && len(focus) == 0:
		count, mustReachAll = mostSeeds, true
	default:
		count = quickSeeds
	}
	if mustReachAll {
		s.tryOutlastedNotices(t)
	}
	began := time.Now()
	for i := range max(count, 1) {
		seed := max(first, 1) + i
		s.trySeed(t, seed, focus)
		hasReachedAll := mustReachAll && seed >= thoroughSeeds && len(s.missed()) == 0
		if hasReachedAll || soak != 0 && time.Since(began) > soak {
			return
		}
	}
	if mustReachAll && s.seeds == focusedSeeds+mostSeeds {
		t.Errorf("no seed has reached %q; give the generator an option or a fault that leads there", s.missed())
	}
}

// The fixed seeds do not reach these stories.
func TestRareFates(t *testing.T) {
	prepareProcess(t)
	for name, story := range map[string]string{
		"a job with a long grace hears late of a break": `seed 477223669428 failover 10s grace 25s pidstat false power-switch true
			job c at 2.924s on agent2 runs sudo for 46.357s with lock,slots dice 54
			job c at 5.346s on desk2 runs daemon for 25.059s with lock,slots,failover,writes dice 873
			job e at 5.068s on desk2 runs daemon for 1m18.188s with lock,wait-all,failover dice 569
			fault c after 2.924s at step 3 is outage for 30.712s dice 133
			fault e after 3.494s at time 1 is break for 19.65s dice 777`,
		"a guest repeats failed work under the other lock of its parent": `seed 1 failover 10s grace 1s pidstat true power-switch false
			job a at 1s on agent1 runs single for 8s with lock,failover,standby,job dice 1
			job a at 6s on agent2 runs single for 30s with lock,failover dice 2
			job a at 8s on agent3 runs single for 15s with lock,guests,choice,failover dice 3
			job a at 10s on agent1 runs single for 2s with lock,ticket,failover,standby,job dice 4
			job a at 16s on agent1 runs single for 2s with lock,try,failover,standby,job dice 8
			fault a after 3s at time 1 is kill-job for 1s dice 3`,
		"a waiting part dies before its parent's lease ends": `seed 1 failover 10s grace 1s pidstat false power-switch false
			job a at 1s on desk1 runs single for 1m with lock,lease,guests,take dice 990
			job a at 2s on desk1 runs single for 1m with lock,ticket,lease,take dice 760
			job a at 2s on desk1 runs single for 1m with lock,ticket,lease,take dice 760
			job a at 3s on desk1 runs single for 5s with lock,ticket,take,failover,job dice 48
			job z at 2m on agent3 runs single for 5s with lock dice 1
			fault a after 5s at time 1 is reboot for 30s dice 1`,
		"a parent ends while its dead part is probed": `seed 1 failover 10s grace 1s pidstat false power-switch false
			job a at 1s on agent1 runs single for 7s with lock,guests,take dice 990
			job a at 2s on agent2 runs single for 5s with lock,ticket,take dice 760
			job a at 2s on agent2 runs single for 5s with lock,ticket,take dice 760
			job a at 3s on desk1 runs single for 5s with lock,ticket,take,failover,job dice 48
			job b at 1s on desk1 runs single for 1m with lock,failover dice 1
			job z at 2m on agent3 runs single for 5s with lock dice 1
			fault b after 5s at time 1 is reboot for 30s dice 1`,
		"a failure and a success of one job end at one instant": `seed 636280259440 failover 10s grace 1s pidstat true power-switch true
			job k at 13s on server2 runs sudo for 6.312s with lock,stdio,guests,newest,preemptible,files,lease dice 144
			job k at 13.841s on agent3 runs daemon for 9.09s with lock,ticket,files,job,lease dice 524
			job k at 13.841s on agent3 runs sudo-daemon for 6.203s with lock,ticket,stdio,files,lease,job dice 956
			job f at 1s on agent3 runs single for 1m with lock dice 1
			fault f after 14.165s at time 1 is cut for 12.565s dice 150`,
		"a waiter is found dead after the success of its job": `seed 187023103337 failover 10s grace 25s pidstat false power-switch false
			job f at 3.415s on desk2 runs trap for 31.546s with lock,connect-tries,wait-all,replace,priority,failover,job dice 428
			job f at 6.049s on desk1 runs daemon for 20.266s with lock,connect-tries,replace,priority,failover,job dice 222
			job f at 12.259s on desk2 runs make for 30.138s with lock,connect-tries,slots,priority,job dice 779
			job g at 1s on desk2 runs single for 1m with lock,failover dice 1
			job z at 2m on agent3 runs single for 5s with lock dice 1
			fault g after 20.88s at time 1 is lose-host for 6.083s dice 35`,
		"a pidstatd reports the death of --exec before its keeper does": `seed 1 failover 10s grace 1s pidstat true power-switch false
			job a at 1s on desk1 runs single for 1m with lock,exec,job dice 956
			job a at 4s on desk1 runs single for 2s with lock dice 1
			fault a after 3s at time 1 is kill-named for 1s dice 2`,
		"a guest is killed at its grant of two locks": `seed 187023103910 failover 10s grace 25s pidstat false power-switch true
			site latency 1ms upgrade-at 0s
			job h at 3.394s on server3 runs daemon for 41.477s with lock,guests,all,failover,job dice 909
			job h at 3.394s on server1 runs daemon for 39.87s with lock,ticket,job dice 917
			job h at 3.394s on server1 runs sudo for 1m11.904s with lock,ticket,wait-all,job dice 369
			fault h after 4.317s at entry 2 is kill-job for 23.518s dice 642`,
		"only a given name lets another program close a death of --for": `seed 1 failover 10s grace 1s pidstat false power-switch false
			job a at 1s on agent1 runs single for 1m with lock,for,newest dice 866
			job a at 4s on agent1 runs single for 2s with lock,newest dice 693
			job a at 30s on agent1 runs single for 2s with lock,job dice 105
			fault a after 2s at time 1 is kill-job for 1s dice 466`,
		"a round is slow before the first ping of a former waiter": `seed 907584286619 failover 20s grace 25s pidstat false power-switch false
			site latency 10ms upgrade-at 0s
			job b at 15.811s on server3 runs daemon for 42.361s with lock,exec,timeout,job,files dice 793
			job g at 8.676s on desk2 runs sudo-daemon for 28.105s with lock,kill-rest,all,failover dice 115
			job g at 10.544s on desk1 runs trap for 1m27.379s with lock,kill-rest,job dice 866
			fault b after 16.993s at time 1 is cut-outward for 28.609s dice 645
			fault g after 14.465s at time 1 is end-command for 36.326s dice 636`,
		"the rest of a cancelled guest ends with its parent": `seed 907584286632 failover 10s grace 1s pidstat true power-switch true
			site latency 0s upgrade-at 10.287s
			job e at 6.602s on agent2 runs single for 1m54.216s with lock,writes,all,priority,long-failover,job,guests dice 714
			job e at 6.602s on agent2 runs daemon for 1m13.69s with lock,ticket,writes,priority,standby,failover dice 537
			job e at 8.866s on desk1 runs trap for 1m35.459s with lock,writes,failover,priority dice 476
			job e at 9.497s on agent2 runs trap for 21.157s with lock,writes,priority,guests,job dice 315
			job e at 9.497s on agent2 runs trap for 1m26.612s with lock,ticket,writes,priority,standby,wait-all,failover,job dice 52
			fault e after 8.847s at after-UNLOCK 1 is cancel for 19.3s dice 281`,
		"a parent ends at the grant of its guest": `seed 247779446803 failover 20s grace 1s pidstat false power-switch true
			job g at 42.389s on desk1 runs single for 1m27.851s with lock,slots,guests,failover dice 600
			job g at 42.389s on desk1 runs sudo for 2m32.371s with lock,ticket,slots,hold,connect-tries,failover dice 880
			job g at 42.389s on desk1 runs trap for 1m58.638s with lock,ticket,slots,failover dice 907`,
		"lockersh is killed after a failed restore": `seed 930000000041 failover 10s grace 10s pidstat true power-switch true
			job e at 9.669s on desk2 runs sudo for 26.175s with lock,lease,preemptible,checkpoint dice 979
			job f at 575ms on desk2 runs trap for 47.531s with lock,writes,checkpoint,failover dice 482
			fault e after 8.368s at step 4 is kill-lockersh for 11.298s dice 549
			fault f after 631ms at time 1 is no-restore for 14.442s dice 273`,
		"a waiter times out at the instant of a release": `seed 930000000175 failover 10s grace 10s pidstat true power-switch true
			job g at 2.471s on server3 runs trap for 1m38.582s with lock,preemptible,timeout,slots,writes,hold,failover dice 813
			job g at 7.047s on server2 runs make for 1m16.141s with lock,preemptible,timeout,priority dice 909
			job g at 9.051s on desk1 runs make for 1.155s with lock,preemptible,writes,timeout,failover dice 393`,
		"a success closes the newer wait of a spare, and no other": `seed 1 failover 10s grace 1s pidstat true power-switch false
			job a at 41s on agent1 runs single for 30s with lock,failover,job dice 5
			job a at 43s on agent2 runs single for 1s with lock,failover,timeout,job dice 5
			job b at 41s on agent1 runs single for 30s with lock,failover,job dice 5
			job b at 43s on agent2 runs single for 1s with lock,failover,timeout,standby,job dice 5`,
		"two calls with --try have no order": `seed 940000000438 failover 10s grace 1s pidstat true power-switch false
			job b at 2.592s on desk2 runs make for 24.489s with lock,preemptible,try,checkpoint,files,failover dice 321
			job b at 6.88s on desk2 runs make for 1m25.788s with lock,preemptible,checkpoint,files,try dice 441
			job b at 8.164s on desk2 runs make for 1.062s with lock,preemptible,checkpoint,try,hold,failover dice 149
			fault b after 2.685s at time 1 is kill-job for 23.156s dice 228`,
		"lockersh is killed, and the work below sudo ignores its signal": `seed 1 failover 10s grace 10s pidstat true power-switch false
			job a at 1s on agent1 runs sudo for 1m with lock dice 3
			fault a after 5s at time 1 is kill-lockersh for 1s dice 3`,
		"a job is replaced before it has heard of its grant": `seed 6 failover 10s grace 1s pidstat false power-switch true
			job f at 6.032s on agent2 runs single for 1m46.814s with lock,replace dice 278
			job f at 13.512s on agent2 runs single for 39.101s with lock,failover,replace dice 956
			fault f after 6.032s at starting 1 is stop-job for 38.936s dice 385`,
		"the parent of a waiting part ends while their node is cut off": `seed 79 failover 10s grace 1s pidstat false power-switch true
			job h at 2.221s on agent1 runs make for 29.802s with lock,slots,hold,guests dice 423
			job h at 2.221s on agent1 runs single for 1m with lock,ticket,slots,failover dice 187
			job h at 2.221s on agent1 runs make for 8s with lock,ticket,slots,failover dice 871
			fault h after 9s at time 1 is cut for 20s dice 464`,
		"a job reaches its time limit after an outage that the table has not counted": `seed 1 failover 10s grace 1s pidstat true power-switch false
			job a at 1s on agent1 runs single for 1m with lock,hold dice 1
			fault a after 3s at time 1 is servers-down for 8s dice 1`,
		"a newer job comes while an older one cannot be restored": `seed 1 failover 10s grace 1s pidstat true power-switch false
			job a at 1s on agent1 runs single for 5s with lock,failover,newest,checkpoint dice 1
			job a at 2s on agent2 runs single for 5s with lock,newest dice 2
			fault a after 0s at starting 1 is no-restore for 4s dice 1`,
		"a paused job is killed, and the work below its sudo exits with 0": `seed 1 failover 10s grace 1s pidstat true power-switch false
			job a at 1s on agent1 runs sudo for 1m with lock,failover dice 1
			fault a after 2s at time 1 is cut for 30s dice 1
			fault a after 9s at time 1 is kill-shepherd for 1s dice 1`,
		"a node queues a waiter again that is as silent as the holder": `seed 710000000207 failover 10s grace 10s pidstat true power-switch true
			job b at 8.318s on server3 runs sudo for 54.934s with lock,files,replace,failover,priority dice 420
			job i at 9.202s on desk1 runs trap for 1m7.974s with lock,docker,shared,failover dice 373
			job i at 10.18s on desk1 runs trap for 15.407s with lock,docker,failover dice 529
			fault b after 2.884s at after-UNLOCK 1 is hang-disk for 45.977s dice 635
			fault i after 13.682s at time 1 is move for 733ms dice 976
			fault i after 8.066s at time 1 is cut for 47.724s dice 11`,
		"the shepherd releases the lock of a job that was saved in an outage": `seed 248307114245 failover 1m0s grace 1s pidstat true power-switch false
			site latency 1ms upgrade-at 0s
			job f at 29.402s on desk2 runs single for 10m55.081s with lock,checkpoint,writes,preemptible,failover,job dice 477
			fault f after 29.402s at after-message 5 is servers-down for 59.883s dice 296
			fault f after 2.936s at time 1 is cancel for 1m32.564s dice 385`,
		"a job with a guest reaches its time limit in an outage, and its work survives": `seed 746598959306 failover 10s grace 25s pidstat true power-switch true
			site latency 0s upgrade-at 9.762s
			job h at 5.051s on server1 runs sudo for 21.299s with lock,stdio,accept-late-writes,replace,job dice 112
			job i at 7.533s on server2 runs sudo for 1m55.369s with lock,failover,shared,guests,standby,newest,preemptible,hold,job dice 108
			job i at 10.391s on server2 runs single for 26.457s with lock,ticket,failover,standby,job dice 952
			fault h after 14.693s at time 1 is cut for 49.993s dice 799
			fault i after 17.445s at time 1 is election for 41.461s dice 284`,
		"a late job of another user passes a flood in a fair pool": `seed 1 failover 10s grace 10s pidstat false power-switch true
			job a at 1s on agent1 runs single for 20s with lock,slots dice 0
			job a at 2s on agent1 runs single for 25s with lock,slots dice 0
			job a at 3s on agent1 runs single for 30s with lock,slots dice 0
			job a at 7s on agent1 runs single for 5s with lock,slots dice 0
			job a at 8s on agent1 runs single for 5s with lock dice 0
			job a at 14s on agent2 runs single for 5s with lock dice 7
			fault a after 2s at time 1 is fair for 1m dice 1`,
		"a program does not count against the cap of another user": `seed 1 failover 10s grace 10s pidstat false power-switch true
			job a at 1s on agent2 runs single for 20s with lock,slots,program dice 21
			job a at 3s on agent3 runs single for 5s with lock,slots dice 54
			fault a after 2s at time 1 is cap for 10s dice 425`,
		"the lease of a guest runs out while it waits for work that survives": `seed 23293646314 failover 10s grace 25s pidstat false power-switch true
			job c at 21.623s on agent1 runs trap for 25.87s with lock,try,reserve,timeout dice 572
			job c at 21.623s on agent1 runs sudo for 1m47.021s with lock,ticket,lease,try,job dice 687
			job e at 8.75s on server3 runs trap for 1m14.79s with lock,exec,job dice 721
			fault e after 47.655s at time 1 is servers-down for 40.11s dice 543`,
		"lockersh is cancelled during the flush of a job that it has killed": `seed 746598959866 failover 10s grace 1s pidstat true power-switch false
			job b at 9.526s on server1 runs trap for 27.205s with lock,hold,writes,failover dice 658
			fault b after 9.566s at before-UNLOCK 1 is cut for 15.454s dice 651
			fault b after 55ms at before-ANCHOR 1 is cancel for 2.893s dice 607`,
		"a job with --once-retry follows a run that reports no status": `seed 746598960037 failover 10s grace 10s pidstat true power-switch false
			site latency 10ms upgrade-at 0s
			job a at 4.473s on agent1 runs trap for 1m8.989s with lock,exec,once,job dice 714
			job a at 23.245s on agent1 runs trap for 13.246s with lock,once,once-retry,priority dice 790`,
		"a job with --once-retry follows a run that was cut off at its end": `seed 23293646944 failover 10s grace 25s pidstat true power-switch true
			site latency 0s upgrade-at 27.643s
			job a at 7.737s on agent1 runs sudo-daemon for 1m11.452s with lock,job,failover,priority dice 82
			job d at 3.398s on agent1 runs daemon for 44.165s with lock,once,connect-tries dice 644
			job d at 9.766s on agent3 runs make for 31.316s with lock,once,once-retry,newest,connect-tries,failover,job dice 835
			fault a after 18.296s at time 1 is hang-engine for 22.671s dice 891
			fault a after 793ms at time 1 is cut for 34.102s dice 298
			fault h after 25.761s at after-UNLOCK 1 is servers-down for 965ms dice 214`,
		"a new leader keeps the place of a waiter that has died before an outage": `seed 928740584523 failover 20s grace 1s pidstat true power-switch true
			site latency 10ms upgrade-at 0s
			job b at 18.499s on desk2 runs trap for 1m32.438s with lock,failover,all,try,job dice 645
			job f at 18.513s on desk2 runs trap for 2m24.315s with lock,program dice 908
			job f at 19.458s on desk2 runs trap for 3m58.855s with lock,program,job dice 512
			job g at 1.055s on desk1 runs trap for 2m57.329s with lock,once-retry,try,hold,failover,job dice 874
			job g at 29.043s on desk1 runs trap for 1m3.536s with lock,for,hold dice 604
			fault b after 21.345s at call 4 is lose-host for 22.593s dice 832
			fault g after 1.064s at step 3 is lose-host for 43.115s dice 248
			fault g after 5ms at time 1 is servers-down for 1m0.621s dice 598`,
		"the newest request inherits a long wait": `seed 636280259541 failover 10s grace 10s pidstat true power-switch true
			site latency 1ms upgrade-at 0s
			job a at 1.71s on agent1 runs daemon for 41.336s with lock,newest,job dice 223
			job a at 2.962s on server2 runs single for 27.062s with lock,newest,failover,job dice 648
			job a at 12.531s on server2 runs single for 50.167s with lock,newest dice 93
			fault a after 7.919s at after-ANCHOR 1 is stop-job for 12ms dice 798`,
		"a waiter returns to a drained host, and is cut off again": `seed 1 failover 20s grace 1s pidstat true power-switch false
			job a at 1s on desk1 runs single for 2m with lock,failover dice 1
			job a at 2s on desk2 runs single for 5s with lock dice 2
			job b at 1s on desk2 runs single for 2m with lock dice 1
			fault a after 7s at time 1 is cut for 90s dice 1
			fault b after 6s at time 1 is drain for 50s dice 1
			fault b after 1s at time 1 is cut for 20s dice 1
			fault b after 24s at time 1 is cut for 50s dice 1`,
		"a cap ends while its waiter is as silent as the holder": `seed 1 failover 20s grace 1s pidstat true power-switch false
			job a at 1s on agent1 runs single for 2m with lock,take dice 648
			job a at 2s on desk1 runs single for 2m with lock,slots,failover dice 54
			job a at 4s on desk1 runs single for 5s with lock,slots dice 61
			job b at 1s on desk1 runs single for 1m with lock dice 1
			fault a after 3s at time 1 is cap for 40s dice 1
			fault b after 7s at time 1 is cut for 70s dice 336`,
		"a job is saved to give way, and loses its lease before its release": `seed 187023103443 failover 20s grace 10s pidstat true power-switch true
			job a at 9.803s on server2 runs single for 40.327s with lock,checkpoint,job dice 369
			fault a after 9.883s at starting 9 is drain for 10.451s dice 712
			fault a after 2.353s at time 1 is stop-lockersh for 49.551s dice 430`,
		"a job gives way to a waiter that has died in an outage": `seed 187023104259 failover 20s grace 10s pidstat true power-switch true
			job c at 5.673s on desk1 runs make for 3m47.638s with lock,checkpoint,preemptible,failover,job dice 839
			job c at 6.593s on desk2 runs sudo for 3m12.907s with lock,writes,checkpoint,preemptible,priority dice 547
			job f at 16.187s on desk2 runs single for 30s with lock dice 895
			fault c after 8.666s at time 1 is outage for 1m7.818s dice 427
			fault c after 49.256s at time 1 is servers-down for 1m2.528s dice 435
			fault f after 31.582s at time 1 is reboot for 6.278s dice 334`,
		"the time limit comes before the keeper has seen the end of its command": `seed 187023104321 failover 10s grace 10s pidstat false power-switch true
			site latency 1ms upgrade-at 0s
			job d at 9.846s on desk1 runs sudo for 17.982s with lock,slots,hold,exec,priority,job dice 218`,
		"a job opens its file while lockersh is stopped": `seed 513409420700 failover 10s grace 1s pidstat true power-switch true
			site latency 1ms upgrade-at 0s
			job c at 4.751s on server2 runs daemon for 53.021s with lock,writes,choice,standby,priority,failover,job dice 967
			fault c after 7.206s at time 1 is stop-lockersh for 18.591s dice 706`,
		"a stopped slot has the number of one that is held in another pool": `seed 513409420884 failover 10s grace 25s pidstat true power-switch true
			job c at 3.054s on agent3 runs sudo-daemon for 13.938s with lock,choice,slots,docker dice 133
			job c at 3.102s on agent3 runs daemon for 47.288s with lock,slots,program dice 369
			job c at 5.602s on agent3 runs make for 38.323s with lock,choice,slots,failover,job dice 59
			job c at 12.722s on agent3 runs sudo-daemon for 1m22.091s with lock,choice,slots,long-failover,failover,job dice 198
			job c at 18.882s on agent3 runs sudo-daemon for 1m58.567s with lock,choice,failover,job dice 62
			fault c after 3.054s at entry 2 is move for 9.621s dice 412
			fault c after 19.616s at time 1 is stop-slot for 42.61s dice 901`,
		"a part waits for a stopped slot that a plain guest uses": `seed 907584287011 failover 20s grace 1s pidstat true power-switch true
			job c at 1.599s on agent2 runs sudo-daemon for 1m40.029s with lock,slots,reserve,hold dice 321
			job c at 1.599s on desk2 runs sudo for 59.459s with lock,ticket,failover,job dice 301
			job c at 6.238s on agent1 runs trap for 38.316s with lock,ticket,slots,long-failover,hold,failover,job dice 322
			fault c after 1.601s at before-LOCK 1 is stop-slot for 1m3.027s dice 267`,
		"lockersh is cancelled while it waits for work that has survived a loss": `seed 513409421062 failover 10s grace 1s pidstat true power-switch false
			job g at 9.05s on agent2 runs sudo-daemon for 22.676s with lock,replace,wait-all,failover dice 744
			job g at 9.287s on agent2 runs single for 1m49.554s with lock,replace,exec,priority dice 482
			fault g after 9.09s at time 1 is move for 20.648s dice 764
			fault g after 0s at after-UNLOCK 1 is cancel for 30.501s dice 405`,
		"the client of a container ends just before the loss": `seed 907584287169 failover 10s grace 1s pidstat true power-switch true
			site latency 10ms upgrade-at 0s
			job a at 7.014s on agent2 runs sudo-daemon for 2.153s with lock,replace,writes,connect-tries,docker,failover dice 529
			job a at 8.025s on agent2 runs sudo-daemon for 1m22.923s with lock,replace,docker,connect-tries,failover,job dice 156
			fault a after 7.064s at step 2 is end-command for 3.084s dice 500`,
		"a request with --try arrives after an outage of its own": `seed 513409421410 failover 10s grace 1s pidstat true power-switch true
			site latency 1ms upgrade-at 0s
			job a at 4.309s on agent1 runs daemon for 38.188s with lock,accept-late-writes,job,try,failover dice 203
			job a at 5.466s on agent2 runs daemon for 1m35.99s with lock,failover,replace,job dice 974
			job e at 3.945s on agent1 runs daemon for 17.246s with lock,kill-rest,failover,choice,job dice 726
			fault a after 7.303s at time 1 is cut for 30.03s dice 609
			fault e after 4.013s at time 1 is end-command for 22.185s dice 641
			fault e after 0s at after-UNLOCK 1 is cut for 15.812s dice 514`,
		"a newer request drops the waiter that has kept a second lock free": `seed 83026991968 failover 10s grace 25s pidstat true power-switch false
			job b at 9.114s on agent2 runs sudo-daemon for 1m14.317s with lock,failover,choice,job dice 634
			job b at 16.738s on agent3 runs trap for 1m39.072s with lock,all,replace,failover,job dice 559
			job b at 18.271s on desk1 runs sudo-daemon for 57.382s with lock,choice,job dice 923
			job b at 19.558s on agent2 runs sudo-daemon for 14.772s with lock,failover,replace,job dice 179`,
		"a timeout in an outage is reported after the success of an earlier run": `seed 83026992785 failover 10s grace 10s pidstat false power-switch true
			job b at 498ms on agent2 runs make for 44.588s with lock,choice,wait-all,job dice 774
			job c at 11.529s on agent1 runs sudo-daemon for 51.53s with lock,ticket,priority,failover,job dice 759
			job c at 11.529s on agent1 runs sudo for 2.542s with lock,ticket,program,priority,job dice 942
			job e at 609ms on agent3 runs single for 17.098s with lock,preemptible,standby,failover,job dice 57
			job e at 1.735s on agent3 runs sudo-daemon for 1m59.627s with lock,preemptible,standby,wait-all,timeout,take,failover,job dice 729
			job f at 14.707s on agent3 runs make for 1.704s with lock,program,priority,job dice 376
			fault b after 7.809s at step 5 is outage for 42.151s dice 231
			fault d after 1.263s at step 6 is no-restore for 16.449s dice 749
			fault e after 3.897s at time 1 is outage for 20.631s dice 545`,
		"a cap is stored during the head start of a late job": `seed 1 failover 20s grace 1s pidstat true power-switch false
			job a at 1s on agent1 runs single for 1m with lock,slots,failover dice 648
			job a at 14s on agent3 runs single for 9s with lock dice 54
			job a at 16s on agent2 runs single for 5s with lock,slots dice 61
			fault a after 3.5s at time 1 is cut for 40s dice 336
			fault a after 11.5s at time 1 is cap for 40s dice 879`,
		"the shepherd is killed during the grace of work below sudo": `seed 636280259517 failover 10s grace 25s pidstat false power-switch true
			job i at 5.895s on agent3 runs sudo for 1m15.582s with lock,all,job dice 630
			fault i after 26.582s at starting 3 is break for 9.137s dice 996
			fault i after 14ms at time 1 is kill-named for 25.967s dice 309`,
		"a pinned job with a long failover time is killed on a host without a node": `seed 187023104204 failover 10s grace 25s pidstat false power-switch false
			job f at 8.508s on desk2 runs sudo for 1m0.124s with lock,failover,long-failover,priority,job dice 372
			fault f after 23.802s at time 1 is kill-job for 33.241s dice 718`,
		"a saved job is killed at its restart": `seed 1 failover 10s grace 10s pidstat true power-switch false
			job a at 1s on agent1 runs single for 1m with lock,failover dice 1
			fault a after 3s at time 1 is move for 8s dice 1
			fault a after 1s at entry 1 is kill-job for 1s dice 1`,
		"a standby waits for its service, and then behind another job": `seed 1 failover 10s grace 10s pidstat true power-switch false
			job a at 1s on agent1 runs single for 50s with lock,failover,standby,job dice 1
			job a at 2s on agent2 runs single for 20s with lock,failover,standby,job dice 2
			job a at 40s on agent3 runs single for 20s with lock,priority dice 3`,
		"the end of a reservation ends guests that promise no status": `seed 1 failover 10s grace 1s pidstat true power-switch false
			job a at 1s on agent1 runs single for 8s with lock,reserve,take dice 1
			job a at 2s on agent2 runs single for 1m with lock,ticket,slots,exec,job dice 16
			job a at 2s on agent3 runs single for 1m with lock,ticket,slots,stdio,job dice 32`,
		"lockersh is killed between the grant and the start": `seed 7300000158 failover 10s grace 25s pidstat true power-switch true
			job a at 5.792s on server2 runs daemon for 1m13.157s with lock,newest,failover,priority,job dice 360
			fault a after 5.792s at before-ANCHOR 1 is kill-lockersh for 13.51s dice 652`,
		"a job with a lease is cut off while another one waits": `seed 1 failover 10s grace 10s pidstat true power-switch false
			job a at 1s on agent1 runs trap for 2m with lock,lease dice 1
			job a at 2s on agent2 runs single for 20s with lock dice 2
			fault a after 1.5s at time 1 is cut for 60s dice 3`,
	} {
		t.Run(name, func(t *testing.T) {
			plan, err := parsePlan(story)
			nodetest.Must(t, err)
			s := &fateSearch{seedsWith: make(map[string]int), answers: make(map[answer]int)}
			s.try(t, plan, "")
		})
	}
}

func seedSetting(t *testing.T, name string) uint64 {
	n, err := strconv.ParseUint(cmp.Or(os.Getenv(name), "0"), 10, 64)
	if err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	return n
}

// fateSearch adds the runs up.
type fateSearch struct {
	steps    []string // the events and actions of package holder
	shortens bool

	seeds, jobs, faults   int
	looks, looksInContact int
	simulated             time.Duration
	seedsWith             map[string]int // by the keys of fates.reached
	answers               map[answer]int
}

func (s *fateSearch) trySeed(t *testing.T, seed uint64, focus []string) {
	name, settings := fmt.Sprint("seed=", seed), fmt.Sprint("LOCKERD_SIM_SEED=", seed)
	if len(focus) > 0 {
		words := strings.Join(focus, " ")
		name, settings = fmt.Sprintf("%s,focus=%s", name, words), fmt.Sprintf("%s LOCKERD_SIM_FOCUS='%s'", settings, words)
	}
	t.Run(name, func(t *testing.T) { s.try(t, drawPlan(seed, focus), settings) })
}

// try runs a plan. The settings are the variables that draw it, or empty for a story.
func (s *fateSearch) try(t *testing.T, plan fatePlan, settings string) {
	f := runPlan(t, plan)
	t.Log(f.trace())
	s.seeds, s.jobs, s.faults, s.simulated = s.seeds+1, s.jobs+len(f.allJobs), s.faults+f.struck, s.simulated+f.lasted
	s.looks, s.looksInContact = s.looks+f.looks, s.looksInContact+f.looksInContact
	for what := range f.reached {
		s.seedsWith[what]++
	}
	for a, count := range f.answers {
		s.answers[a] += count
	}
	failure := f.failure
	if failure == nil {
		return
	}
	if s.shortens {
		began := time.Now()
		plan = plan.shorten(failure.lock, func(shorter fatePlan) bool {
			if time.Since(began) > time.Minute {
				return false
			}
			again := runPlan(t, shorter).failure
			same := again != nil && again.verdict == failure.verdict
			if same {
				failure = again
			}
			return same
		})
	}
	commands := fmt.Sprintf("LOCKERD_SIM_STORY='\n%v' make simulate", plan)
	if settings != "" {
		commands += fmt.Sprintf("\nor, with all jobs and faults:\n%s make simulate", settings)
	}
	if seedBubbles == nil {
		commands += "\nThis run had no fixed order of goroutines, so the commands may take another course."
	}
	t.Errorf("seed %d: %s: %s\n%s\nTo repeat it:\n%s", plan.seed, failure.verdict, failure.text, failure.events, commands)
}

// tryOutlastedNotices draws jobs whose flush may outlast their notice. Few plans without a focus have one.
func (s *fateSearch) tryOutlastedNotices(t *testing.T) {
	const words = "files writes hang-filer break"
	focus, err := parseFocus(words)
	nodetest.Must(t, err)
	for seed := range uint64(focusedSeeds) {
		s.trySeed(t, seed+1, focus)
	}
}

// holderSteps reads the names from the source, so that a new step is a goal at once.
func holderSteps(t *testing.T) (names []string) {
	method := regexp.MustCompile(`(?m)^func \((?:\w+ )?(\w+)\) (?:apply|action)\(`)
	files, _ := filepath.Glob("../../internal/holding/holder/[^.]*.go")
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, match := range method.FindAllSubmatch(text, -1) {
			names = append(names, string(match[1]))
		}
	}
	if len(names) == 0 {
		t.Fatal("package holder seems to have no events and actions")
	}
	return names
}

// goals lists what the fixed seeds of make sim must reach.
func (s *fateSearch) goals() (list []string) {
	for _, name := range s.steps {
		list = append(list, "step "+name)
	}
	for _, fault := range fateFaults {
		list = append(list, "fault "+fault.name)
	}
	// These end only waits, or the hold of a freeze, which has no job.
	others := []fsm.Cause{fsm.CauseNodeGone, fsm.CauseSkipped, fsm.CauseUnfit, fsm.CauseCancelled, fsm.CauseOrder}
	for cause := fsm.CauseOwner; cause.String() != "unknown"; cause++ {
		if !slices.Contains(others, cause) {
			list = append(list, fmt.Sprint("cause ", cause))
		}
	}
	if releasedFormat < fsm.LatestFormat {
		list = append(list, "site upgrade")
	}
	return append(list, "cause power-switch")
}

func (s *fateSearch) missed() []string {
	return slices.DeleteFunc(s.goals(), func(goal string) bool { return s.seedsWith[goal] > 0 })
}

func (s *fateSearch) String() string {
	text := fmt.Sprintf("%d seeds, %.3g simulated days, %d jobs, %d faults.", s.seeds, s.simulated.Hours()/24, s.jobs, s.faults)
	text += fmt.Sprintf("\nThe jobs were in contact, and their progress was judged, for %d %% of their time.", 100*s.looksInContact/max(s.looks, 1))
	text += "\nThe lists count the seeds that have reached each item."
	last := ""
	for _, goal := range slices.Sorted(slices.Values(s.goals())) {
		group, name, _ := strings.Cut(goal, " ")
		if group != last {
			text, last = text+"\n"+group+":", group
		}
		text += fmt.Sprintf(" %s=%d", name, s.seedsWith[goal])
	}
	text += "\n" + describeAnswers(s.answers)
	text += "\nexcuse, by its words in the manual:"
	for _, e := range allExcuses() {
		text += fmt.Sprintf("\n%6d  %v", s.seedsWith[e.words], e)
	}
	return text
}
