package admin

import (
	"fmt"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/transport"
)

func TestCommandWithATokenGoesOnlyToAServer(t *testing.T) {
	for _, test := range []struct {
		token, role, server string
		here, there         int32 // the commands that this host's node and the server get
	}{
		{"t", "agent", "live", 0, 2},
		{"t", "agent", "off", 2, 0},
		{"t", "follower", "live", 2, 0},
		{"", "agent", "live", 2, 0},
	} {
		var here, there atomic.Int32
		c := connect(t, Options{Addrs: []string{fakeNode(t, test.server, &there)}})
		c.options.Token, c.localTime = test.token, time.Minute
		c.local.Name = serve(t, func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodGet {
				fmt.Fprintf(w, `{"ready":true,"role":%q}`, test.role)
				return
			}
			here.Add(1)
			w.Header().Set(transport.AskServerHeader, "1")
			http.Error(w, `{"error":"half done"}`, http.StatusForbidden)
		})
		_, err := c.Transfer(t.Context(), api.TransferRequest{})
		if (err == nil) != (test.here == 0) {
			t.Errorf("%+v: got %v", test, err)
		}
		resp, err := (&http.Client{Transport: c}).Post("http://console/v1/resume", "application/json", nil)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		s, err := c.Status(t.Context())
		if here.Load() != test.here || there.Load() != test.there || s.Role != test.role {
			t.Errorf("%+v: got %d commands here, %d there, and the status of a node with the role %q, %v", test, here.Load(), there.Load(), s.Role, err)
		}
	}
}

func TestRequestThatNeedsItsUserWaitsForThisHostsNode(t *testing.T) {
	var there atomic.Int32
	c := connect(t, Options{Addrs: []string{fakeNode(t, "live", &there)}, Timeout: time.Minute})
	c.localTime = time.Nanosecond // this host's node is always too slow for other requests
	c.local.Name = serve(t, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"ready":true,"path":"here"}`) })
	s, err := c.Status(t.Context())
	if err != nil || s.Leader != "live" {
		t.Fatalf("got the status %+v, %v; want that of the server", s, err)
	}
	o, err := c.Output(t.Context(), "nightly", 0)
	if err != nil || o.Path != "here" {
		t.Errorf("got the output %+v, %v; want that of this host's node", o, err)
	}
	_, err = c.Transfer(t.Context(), api.TransferRequest{})
	if err != nil || there.Load() != 0 {
		t.Errorf("the server has got %d commands, %v", there.Load(), err)
	}
}
