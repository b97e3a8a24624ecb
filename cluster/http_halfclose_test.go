package cluster

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"testing"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
)

// postAndCloseWrite asks as nc -N does.
func postAndCloseWrite(t *testing.T, socket, path string, body []byte) (code int, answer []byte) {
	c, err := net.Dial("unix", socket)
	nodetest.Must(t, err)
	defer c.Close()
	fmt.Fprintf(c, "POST %s HTTP/1.0\r\nHost: lockerd\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%s", path, len(body), body)
	_ = c.(*net.UnixConn).CloseWrite() // if it fails, the server has answered already
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	nodetest.Must(t, err)
	defer resp.Body.Close()
	answer, err = io.ReadAll(resp.Body)
	nodetest.Must(t, err)
	return resp.StatusCode, answer
}

// The requests are the examples of the API's description, so a new route is tried too.
func TestHalfClosedPostGetsAWholeAnswerOrAnError(t *testing.T) {
	var spec struct {
		Paths map[string]struct {
			Post *struct {
				RequestBody struct {
					Content map[string]struct{ Example json.RawMessage }
				}
			}
		}
	}
	text, err := os.ReadFile("../docs/openapi.json")
	nodetest.Must(t, err)
	nodetest.Must(t, json.Unmarshal(text, &spec))
	if len(spec.Paths) == 0 {
		t.Fatal("the description of the API has no paths")
	}
	s := newOrderFarm(t)
	for _, socket := range s.paths {
		for path, route := range spec.Paths {
			if route.Post == nil {
				continue
			}
			code, answer := postAndCloseWrite(t, socket, path, route.Post.RequestBody.Content["application/json"].Example)
			lines := bytes.Split(bytes.TrimSpace(answer), []byte("\n"))
			var last struct{ Error, State string }
			err := json.Unmarshal(lines[len(lines)-1], &last)
			cutShort := path == "/v1/orders" && last.State != "frozen" && last.State != "closed"
			whole := code == http.StatusOK && !cutShort
			if err != nil || !whole && last.Error == "" {
				t.Errorf("%s: got %d %q, want a whole answer or an error", path, code, answer)
			}
		}
	}
}
