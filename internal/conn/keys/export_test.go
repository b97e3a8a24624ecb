package keys_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/keys/keystest"
)

func TestExportedCertificateIsAClientThatTrustsOnlyNodes(t *testing.T) {
	old, next := keys.New(), keys.New()
	for _, from := range []keys.Role{keys.Client, keys.Server} {
		list, err := keys.ReadFile(keystest.File(t, from, old, next))
		must(t, err)
		text, err := keys.Export(list, "ann")
		must(t, err)
		path := filepath.Join(t.TempDir(), "client.pem")
		must(t, os.WriteFile(path, text, 0o600))
		mine, err := keys.Load(keys.Files{Cert: path, CertKey: path, CA: path}, keys.Identity{})
		must(t, err)
		for _, node := range []*keys.Credentials{keystest.Load(t, keys.Server, old), keystest.Load(t, keys.Agent, next, old)} {
			_, far, err := meet(t, mine, node, keys.Client, keys.None)
			must(t, err)
			if want := (keys.Peer{Role: keys.Client, Name: "ann", Key: old.ID()}); far.Peer() != want {
				t.Errorf("from a %v key: the node sees %+v, want %+v", from, far.Peer(), want)
			}
		}
		// No role is demanded, so only the authorities in the file decide, as they do in OpenSSL.
		for name, other := range map[string]*keys.Credentials{
			"a client": keystest.Load(t, keys.Client, old), "its own certificate": mine, "another cluster": keystest.Load(t, keys.Server, keys.New(), old),
		} {
			if _, _, err := meet(t, mine, other, keys.None, keys.None); !keys.Refused(err) {
				t.Errorf("from a %v key: %s as the server: got %v, want a refusal", from, name, err)
			}
		}
	}
}
