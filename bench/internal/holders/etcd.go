package holders

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// etcd returns a locker that uses etcdctl.
func etcd(c *Cluster, ttl time.Duration) *locker {
	l := &locker{title: etcdTitle(ttl), about: c.about() + "; etcdctl keeps its lease alive as long as etcdctl itself runs"}
	l.command = func(from int, lock string, command ...string) invocation {
		var endpoints []string
		for _, a := range c.rotated(from) {
			endpoints = append(endpoints, a.Client())
		}
		args := []string{c.Client, "--endpoints=" + strings.Join(endpoints, ","), "lock", fmt.Sprintf("--ttl=%d", seconds(ttl)), lock, "--"}
		return invocation{args: append(args, command...), env: []string{"ETCDCTL_API=3"}}
	}
	l.waiters = func(ctx context.Context, lock string) (int, error) {
		// Each client has a key under the lock's name. The oldest key has the lock.
		b, err := ask(ctx, "POST", "http://"+c.Servers[0].Client()+"/v3/kv/range", etcdRange(lock))
		if err != nil {
			return 0, err
		}
		return etcdWaiters(b)
	}
	return l
}

func etcdTitle(ttl time.Duration) string { return fmt.Sprintf("etcdctl lock --ttl %d", seconds(ttl)) }

// seconds converts a time for etcdctl, which takes whole seconds.
func seconds(d time.Duration) int { return int(d / time.Second) }

// etcdRange is the request for the number of keys under a lock's name.
func etcdRange(lock string) string {
	b64 := base64.StdEncoding.EncodeToString
	// "0" follows "/" in ASCII, so the range covers exactly the keys with the prefix lock+"/".
	return fmt.Sprintf(`{"key":%q,"range_end":%q,"count_only":true}`, b64([]byte(lock+"/")), b64([]byte(lock+"0")))
}

func etcdWaiters(answer []byte) (int, error) {
	var r struct {
		Count string `json:"count"` // absent when it is 0
	}
	if err := json.Unmarshal(answer, &r); err != nil {
		return 0, fmt.Errorf("read the number of keys: %w", err)
	}
	if r.Count == "" {
		return 0, nil
	}
	n, err := strconv.Atoi(r.Count)
	if err != nil {
		return 0, fmt.Errorf("read the number of keys: %w", err)
	}
	return max(0, n-1), nil
}
