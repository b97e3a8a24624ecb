package main

import (
	"bufio"
	"io"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/shtest"
)

// This file counts the questions that lockersh asks its node.

// A wiretap passes connections on to a node, and counts the lines of their requests.
type wiretap struct {
	node  string
	fails string // the first connection that sends this line is closed

	mu    sync.Mutex
	lines map[string]int
}

func (w *wiretap) pass(c net.Conn) {
	defer c.Close()
	node, err := net.Dial("unix", w.node)
	if err != nil {
		return
	}
	defer node.Close()
	go func() {
		_, _ = io.Copy(c, node)
		c.Close()
	}()
	forHost := false
	for lines := bufio.NewScanner(c); lines.Scan(); {
		line := lines.Text()
		forHost = forHost || strings.HasPrefix(line, "on_host ")
		if line == "HOLDS" && forHost { // this is not the whole table
			_, _ = io.WriteString(node, line+"\n")
			continue
		}
		w.mu.Lock()
		w.lines[line]++
		fails := line != "" && line == w.fails && w.lines[line] == 1
		w.mu.Unlock()
		if fails {
			return
		}
		_, _ = io.WriteString(node, line+"\n")
	}
}

func TestQuestionsOfACall(t *testing.T) {
	prepare := shtest.StartNode(t)
	for name, c := range map[string]struct {
		script, fails, want string
		most                map[string]int
	}{
		"one greeting for each connection": {
			script: `IPCLOCKER_HOST=$IPCLOCKER_HOST:/nowhere lockersh --lock $A --failover 1m echo ran`,
			want:   "ran\n", most: map[string]int{"VERSION": 2, "FEATURES": 1, "LOCK": 1, "ANCHOR": 1},
		},
		"release": {
			script: `take --lock $B --all; drop --lock $B; echo $?; lockersh --lock $A:$B --all --try echo free`,
			want:   "0\nfree\n", most: map[string]int{"HOLDS": 0, "UNLOCK": 2},
		},
		"inside a pool": {
			script: `lockersh --lock $A --slots 3 --take 2 -- lockersh --reentrant --lock $A --slots 3 -- printenv LOCKER_SLOTS`,
			want:   "0\n", most: map[string]int{"HOLDS": 0},
		},
		"inside amounts": {
			script: `lockersh --lock $B --take $A=2 --slots $A=3 -- lockersh --reentrant --lock $B echo ran`,
			want:   "ran\n", most: map[string]int{"HOLDS": 0},
		},
		"deadlock after a failed question": {
			script: `lockersh --lock $A -- lockersh --connect-tries 1 --lock $A true 2>&1 | grep -c 'would wait forever: '`,
			fails:  "STATUS", want: "1\n",
		},
	} {
		t.Run(name, func(t *testing.T) {
			cmd := prepare(t, "sh", c.script)
			w := &wiretap{fails: c.fails, lines: make(map[string]int)}
			for _, v := range cmd.Env {
				if socket, found := strings.CutPrefix(v, "IPCLOCKER_HOST="); found {
					w.node = socket
				}
			}
			ln, err := net.Listen("unix", filepath.Join(filepath.Dir(w.node), "tap"))
			if err != nil {
				t.Fatal(err)
			}
			defer ln.Close()
			go func() {
				for {
					c, err := ln.Accept()
					if err != nil {
						return
					}
					go w.pass(c)
				}
			}()
			cmd.Env = append(cmd.Env, "IPCLOCKER_HOST="+ln.Addr().String())
			out, err := cmd.CombinedOutput()
			if err != nil || string(out) != c.want {
				t.Errorf("got %q and %v, want %q", out, err, c.want)
			}
			w.mu.Lock()
			defer w.mu.Unlock()
			for verb, most := range c.most {
				if w.lines[verb] > most {
					t.Errorf("lockersh has sent %s %d times, want at most %d", verb, w.lines[verb], most)
				}
			}
		})
	}
}
