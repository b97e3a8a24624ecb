// Package account finds the name and the home directory of this process's user. cron, sudo, systemd
// and a login shell set different variables, and the results must be the same under all of them.
// The package also finds the names of other users.
package account

import (
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
)

// entry returns the user's entry in passwd(5). A user without an entry gets the uid as a name.
var entry = sync.OnceValue(func() *user.User {
	uid := strconv.Itoa(os.Geteuid())
	if u, err := lookup(uid); err == nil {
		return u
	}
	return &user.User{Username: uid}
})

// Name returns the user's name: USER, or else LOGNAME, or else the name in passwd(5).
func Name() string {
	for _, variable := range []string{"USER", "LOGNAME"} {
		if name := strings.TrimSpace(os.Getenv(variable)); name != "" {
			return name
		}
	}
	return entry().Username
}

// Login returns the user's name in passwd(5), or else [Name].
func Login() string {
	if entry().Uid == "" {
		return Name()
	}
	return entry().Username
}

// Word returns [Name] as one word of the protocol.
func Word() string { return AsWord(Name()) }

// AsWord replaces the blanks and control characters of a user's name with underscores.
func AsWord(name string) string {
	word := []byte(name)
	for i, c := range word {
		if c <= ' ' || c == 0x7f {
			word[i] = '_'
		}
	}
	return string(word)
}

// Home returns the user's home directory, or "" if there is none. It prefers HOME to passwd(5),
// unless HOME belongs to another user, as under sudo -E, or is "/", as in some system crontabs.
func Home() string {
	home := os.Getenv("HOME")
	switch {
	case home != "/" && Owns(home):
	case Owns(ListedHome()):
		return ListedHome()
	case !filepath.IsAbs(home):
		return ""
	}
	return home
}

// ListedHome returns the user's home directory in passwd(5), or "".
func ListedHome() string { return entry().HomeDir }

// Owns reports whether dir is an absolute path that leads to a directory of this user.
func Owns(dir string) bool {
	info, err := os.Stat(dir)
	return err == nil && filepath.IsAbs(dir) && OwnsDir(info)
}

// OwnsDir reports whether info describes a directory of this user.
func OwnsDir(info os.FileInfo) bool {
	return info.IsDir() && int(info.Sys().(*syscall.Stat_t).Uid) == os.Geteuid()
}
