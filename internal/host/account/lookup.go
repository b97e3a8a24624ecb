package account

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"os"
	"os/exec"
	"os/user"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	lookupTime = 5 * time.Second

	knownFor   = time.Minute
	unknownFor = 5 * time.Second
	maxCached  = 16384 // users
)

var errNoUser = errors.New("no such user")

// lookup finds a user in all sources of nsswitch.conf(5), such as LDAP or SSSD.
func lookup(uid string) (*user.User, error) {
	listed, _ := os.ReadFile("/etc/passwd") // only saves the start of getent
	return lookupIn(string(listed), askGetent, uid)
}

// lookupIn asks os/user last, for systems without getent(1). Without cgo, that package knows no
// directory, and invents an entry for the current user from USER and HOME.
func lookupIn(passwd string, directory func(uid string) (*user.User, error), uid string) (*user.User, error) {
	for line := range strings.Lines(passwd) {
		u, err := parseEntry(strings.TrimSpace(line), uid)
		if err == nil && !strings.ContainsAny(u.Username[:1], "#+-") { // a comment, or a rule for NIS
			return u, nil
		}
	}
	u, err := directory(uid)
	if err == nil {
		return u, nil
	}
	u, err = user.LookupId(uid)
	if err == nil && runtime.GOOS == "linux" {
		u.HomeDir = "" // it may be HOME
	}
	return u, err
}

// askGetent ignores PATH, because the answer decides about permissions.
func askGetent(uid string) (*user.User, error) {
	ctx, cancel := context.WithTimeout(context.Background(), lookupTime)
	defer cancel()
	cmd := exec.CommandContext(ctx, "/usr/bin/getent", "passwd", uid)
	cmd.WaitDelay = time.Second
	out, err := cmd.Output()
	// A program that reaps all its children, as lockersh does, may take the exit status. So only the answer counts.
	if !bytes.HasSuffix(out, []byte("\n")) {
		return nil, cmp.Or(err, errNoUser)
	}
	return parseEntry(string(out), uid)
}

// parseEntry reads a line of passwd(5) that must be for the given uid.
func parseEntry(text, uid string) (*user.User, error) {
	line, _, _ := strings.Cut(text, "\n")
	f := strings.Split(line, ":")
	if len(f) < 7 || f[0] == "" || f[2] != uid {
		return nil, errNoUser
	}
	return &user.User{Username: f[0], Uid: uid, Gid: f[3], HomeDir: f[len(f)-2]}, nil
}

// NameOf returns the name of any user, or "" if it is not known. Answers are cached. A slow lookup
// delays only the callers that ask for the same user.
func NameOf(uid uint32) string { return names.get(uid, lookup) }

var names nameCache

type nameCache struct {
	mu    sync.Mutex
	users map[uint32]*cachedName
}

type cachedName struct {
	mu    sync.Mutex // held during a lookup
	name  string
	until time.Time
}

// get keeps a known name if a later lookup fails: getent reports an outage of the directory as an
// unknown user, and running jobs must still be able to release their locks.
func (c *nameCache) get(uid uint32, lookup func(string) (*user.User, error)) string {
	e := c.entry(uid)
	e.mu.Lock()
	defer e.mu.Unlock()
	if time.Now().Before(e.until) {
		return e.name
	}
	if u, err := lookup(strconv.FormatUint(uint64(uid), 10)); err == nil {
		e.name = u.Username
	}
	if e.until = time.Now().Add(knownFor); e.name == "" {
		e.until = time.Now().Add(unknownFor)
	}
	return e.name
}

func (c *nameCache) entry(uid uint32) *cachedName {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.users[uid] == nil {
		if c.users == nil || len(c.users) >= maxCached {
			c.users = make(map[uint32]*cachedName)
		}
		c.users[uid] = new(cachedName)
	}
	return c.users[uid]
}
