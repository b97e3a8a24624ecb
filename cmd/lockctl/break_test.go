package main

import (
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestBreakNamesHoldersThatNeverAnswered(t *testing.T) {
	testenv.Slow(t)
	var looks atomic.Int32
	ended := make(chan struct{})
	addr := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/break" {
			io.Copy(io.Discard, r.Body)
			select {
			case <-ended:
			case <-r.Context().Done():
			}
			io.WriteString(w, `{"locks":["a"],"owners":["ann","bob"]}`)
			return
		}
		if r.URL.Path == "/v1/locks" && looks.Add(1) == 2 {
			close(ended)
		}
		io.WriteString(w, `{"holds":[{"locks":["a"],"owner":"ann","fence":1,"ending":{"left_ms":0}},{"locks":["a"],"owner":"bob","fence":2,"ending":{"left_ms":600000}}]}`)
	}))
	if code, _, errs := lockctl(t, addr, "break a"); code != 0 || !strings.HasPrefix(errs, "lockctl: ann never answered") {
		t.Errorf("got status %d and %q, want 0 and a line about ann alone", code, errs)
	}
}

func TestBreakSaysWhoHadWhichLock(t *testing.T) {
	addr := serve(t, &fake{code: 200, body: `{"locks":["a","b"],"owners":["ann","bob"],"holds":[
		{"lock":"a","locks":["a"],"owner":"bob","fence":1},{"lock":"b","locks":["b"],"owner":"ann","fence":2}]}`})
	_, out, errs := lockctl(t, addr, "break a b")
	if out != "Broken: a, held by bob\nBroken: b, held by ann\n" {
		t.Errorf("got %q and %q", out, errs)
	}
}
