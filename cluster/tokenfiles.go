package cluster

// This file reads the list of token files, and finds out which files and keys are in use.

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/health"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
)

func describeFile(m *fsm.View, t schema.ListToken, now time.Time) api.TokenFile {
	f := api.TokenFile{
		ID: keys.TokenID(t.ID).String(), Name: t.Name, Role: t.Role, Key: t.Key, State: api.TokenValid,
		Issued: time.Unix(int64(t.Issued), 0).UTC(), Expires: time.Unix(int64(t.Expires), 0).UTC(),
	}
	switch {
	case m.Revoked(t.ID):
		f.State = api.TokenRevoked
	case !now.Before(f.Expires):
		f.State = api.TokenExpired
	}
	return f
}

// tokenFiles also notes the use of a file: a node asks for one id only when a client shows that file.
func (srv *server) tokenFiles(ctx context.Context, id keys.TokenID) ([]api.TokenFile, error) {
	list, now := []api.TokenFile{}, time.Now()
	err := srv.View(ctx, func(m *fsm.View) {
		if t, listed := m.TokenFile(uint64(id)); listed {
			list = append(list, describeFile(m, t, now))
			srv.filesUsed.Store(list[0].ID, now)
		}
		for i := 0; id == 0 && i < len(m.TokenFiles()); i++ {
			list = append(list, describeFile(m, m.TokenFiles()[i], now))
		}
	})
	return list, err
}

func (a *agent) tokenFiles(ctx context.Context, id keys.TokenID) ([]api.TokenFile, error) {
	return peerwire.Decoded[[]api.TokenFile](a.router.askServer(ctx, peerwire.AskTokenFiles, peerwire.MustJSON(id)))
}

// credentialUses is what one server has seen of its clients' credentials.
type credentialUses struct {
	Files    map[string]time.Time // the latest use by id, also at agents
	KeyUsers []api.KeyUser
	Since    time.Time // KeyUsers is complete from this time on
}

func (srv *server) ownUses() credentialUses {
	u := credentialUses{Files: make(map[string]time.Time)}
	for id, used := range srv.filesUsed.Range {
		if at := used.(time.Time); time.Since(at) < health.FileInUse {
			u.Files[id.(string)] = at
		} else {
			srv.filesUsed.CompareAndDelete(id, used)
		}
	}
	u.KeyUsers, u.Since = srv.access.KeyUsers()
	u.Since = later(u.Since, srv.self.started)
	return u
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// surveyUses returns the credentialUses of all servers, and the names of the servers that have not answered in time.
func (n *Node) surveyUses(ctx context.Context, limit time.Duration) (all []credentialUses, unasked []string) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var mu sync.Mutex
	var asking sync.WaitGroup
	for _, s := range n.serverStatus(ctx) {
		asking.Go(func() {
			u, err := n.usesAt(ctx, s.ID)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				unasked = append(unasked, cmp.Or(s.Name, s.ID))
			} else {
				all = append(all, u)
			}
		})
	}
	asking.Wait()
	slices.Sort(unasked)
	return all, unasked
}

func (n *Node) usesAt(ctx context.Context, id string) (credentialUses, error) {
	if id == n.self.id {
		return n.server.ownUses(), nil
	}
	l := n.router.linkTo(id)
	if l == nil {
		return credentialUses{}, errors.New("this node has no link to that server")
	}
	return peerwire.Decoded[credentialUses](l.Ask(ctx, peerwire.AskUses, nil))
}

// keyUsersWait limits the wait of KeyUsers for a server that hangs.
const keyUsersWait = 3 * time.Second

// KeyUsers lists the users who have connected to a server with the client key from another host. It leaves Files empty.
func (n *Node) KeyUsers(ctx context.Context) (answer api.TokenFiles) {
	all, unasked := n.surveyUses(ctx, keyUsersWait)
	latest := make(map[[2]string]api.KeyUser)
	for _, u := range all {
		answer.Since = later(answer.Since, u.Since)
		for _, user := range u.KeyUsers {
			key := [2]string{user.User, user.Address}
			user.Last = later(user.Last, latest[key].Last)
			latest[key] = user
		}
	}
	answer.Unasked, answer.KeyUsers = unasked, slices.AppendSeq([]api.KeyUser{}, maps.Values(latest))
	slices.SortFunc(answer.KeyUsers, func(a, b api.KeyUser) int { return b.Last.Compare(a.Last) })
	return answer
}

// endingFiles returns a server's input for the health checks of token files. It asks the other servers only while a file is due.
func (n *Node) endingFiles(ctx context.Context) (facts health.TokenFiles) {
	ids, now := n.access.KeyIDs(), time.Now()
	var valid []schema.ListToken
	n.server.replica.View(func(m *fsm.View) {
		for _, t := range m.TokenFiles() {
			if int64(t.Expires) > now.Unix() && !m.Revoked(t.ID) {
				valid = append(valid, t)
			}
		}
	})
	facts = health.TokenFiles{Valid: valid, Keys: ids}
	if slices.ContainsFunc(valid, func(t schema.ListToken) bool { return health.IsDue(t, now) }) {
		all, _ := n.surveyUses(ctx, meshTime) // another check reports a silent server
		facts.Used = make(map[string]time.Time)
		for _, u := range all {
			for id, at := range u.Files {
				facts.Used[id] = later(facts.Used[id], at)
			}
		}
	}
	return facts
}
