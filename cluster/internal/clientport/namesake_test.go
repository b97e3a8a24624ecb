package clientport

import (
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ident"
)

func TestAClientLooksOnlyForHoldersOfItsOwnPids(t *testing.T) {
	const host = "b/" + ident.HostNamespace
	for boots, want := range map[[2]string]bool{
		{"", ""}: true, {"", host}: true, {host, host}: true, {host, "b" + schema.ByName}: true, {"b/77", "b/77"}: true, {"b/77", ""}: true,
		{"", "b/77"}: false, {host, "b/77"}: false, {"b/77", host}: false, {"b/77", "b/78"}: false, {"c/" + ident.HostNamespace, host}: false,
	} {
		if maySee(boots[0], schema.Process{Boot: boots[1]}) != want {
			t.Errorf("a client of %q may look for a holder of %q: want %v", boots[0], boots[1], want)
		}
	}
}
