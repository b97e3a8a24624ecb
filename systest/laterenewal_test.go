package systest

import (
	"bufio"
	"context"
	"io"
	"net"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/lockerd/lockerd/systest/farm"
)

// A passedRenewal is a RENEW that a server has accepted through a proxy.
type passedRenewal struct {
	text   string // the request, for another connection
	hangUp func()
}

// renewalProxy reports the first renewal of each connection. It ends the connection of a grant, so that the holder must renew.
func renewalProxy(t *testing.T, target string) (addr string, renewals <-chan passedRenewal) {
	passed := make(chan passedRenewal)
	setting := regexp.MustCompile(`^(user|locks|fence|sent) `)
	return startProxy(t, target, func(front, back net.Conn, all *sync.WaitGroup) {
		hangUp := func() { _, _ = front.Close(), back.Close() }
		defer context.AfterFunc(t.Context(), hangUp)()
		renewal := make(chan string, 1)
		all.Go(func() {
			defer hangUp()
			var text strings.Builder
			for lines := bufio.NewScanner(front); lines.Scan(); {
				line := lines.Text() + "\n"
				if setting.MatchString(line) {
					text.WriteString(line)
				}
				if line == "RENEW\n" && len(renewal) == 0 {
					renewal <- text.String() + line
				}
				_, _ = io.WriteString(back, line) // after an error, the other direction ends
			}
		})
		isHeld := false
		for lines := bufio.NewScanner(back); lines.Scan(); {
			_, _ = io.WriteString(front, lines.Text()+"\n")
			isHeld = isHeld || lines.Text() == "locked 1"
			if !isHeld || lines.Text() != "" {
				continue
			}
			isHeld = false
			select {
			case text := <-renewal:
				select {
				case passed <- passedRenewal{text, hangUp}:
				case <-t.Context().Done():
				}
			default:
				return
			}
		}
	}), passed
}

func TestLateRenewalOfAScriptMovesNoHold(t *testing.T) {
	t.Parallel()
	n := start(t, farm.Options{}).Nodes[0]
	inEachLanguage(t, func(t *testing.T, r *scriptRunner, lock string) {
		proxy, renewals := renewalProxy(t, n.Client())
		ctx := limited(t, scriptTime)
		next := func() (renewal passedRenewal) {
			select {
			case renewal = <-renewals:
			case <-ctx.Done():
				t.Fatal("the holder does not renew its hold on a new connection")
			}
			return renewal
		}
		holder := r.start(t, n, lock, "IPCLOCKER_HOST="+proxy)
		holder.lock(0)
		old := next()
		old.hangUp()
		next()

		hung := hello(t, n.Client())
		must(t, hung.send("%s\n", old.text))
		answer := must1(hung.status(grantTime))(t)
		if !strings.HasPrefix(answer.fault, "superseded") {
			t.Errorf("a late copy of %q gets %q, want the error superseded", old.text, answer.lines)
		}
		holder.do("held", "yes")
		holder.do("unlock", "unlocked")
	})
}
