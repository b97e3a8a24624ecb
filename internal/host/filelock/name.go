package filelock

import (
	"crypto/sha256"
	"fmt"
	"net/url"
	"strings"

	"github.com/lockerd/lockerd/internal/rules/request"
)

// NameOf returns the name of the cluster's lock for a path. Different paths get different names.
//
// Blanks, control characters and % are written as in a URL. A long name keeps its beginning, so that lock rules
// match it, and ends with %% and a hash of the path.
func NameOf(path string) string {
	var name strings.Builder
	for _, c := range []byte(path) {
		if c <= ' ' || c == 0x7f || c == '%' {
			fmt.Fprintf(&name, "%%%02X", c)
		} else {
			name.WriteByte(c)
		}
	}
	if name.Len() <= request.MaxName {
		return name.String()
	}
	end := fmt.Sprintf("%%%%%x", sha256.Sum256([]byte(path)))
	return name.String()[:request.MaxName-len(end)] + end
}

// PathOf is the inverse of NameOf. It returns "" for a name with a hash.
func PathOf(name string) string {
	path, _ := url.PathUnescape(name)
	return path
}
