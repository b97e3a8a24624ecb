package account

import "testing"

func TestNameIsOneWordInEveryEnvironment(t *testing.T) {
	for _, c := range []struct{ user, logname, want string }{
		{"ann", "bob", "ann"},
		{"", "bob", "bob"},
		{"ann\r", "", "ann"},
		{"Ann Lee", "", "Ann_Lee"},
		{" ", "", entry().Username},
	} {
		t.Setenv("USER", c.user)
		t.Setenv("LOGNAME", c.logname)
		if got := Word(); got != c.want || got == "" {
			t.Errorf("USER=%q LOGNAME=%q: got %q, want %q", c.user, c.logname, got, c.want)
		}
	}
}

func TestHomeIsTheSameInEveryEnvironment(t *testing.T) {
	listed, own := ListedHome(), t.TempDir()
	if !Owns(listed) {
		t.Skip("this user has no home directory")
	}
	for home, want := range map[string]string{"": listed, "/": listed, ".": listed, own + "/none": listed, own: own} {
		t.Setenv("HOME", home)
		if got := Home(); got != want {
			t.Errorf("HOME=%q: got %q, want %q", home, got, want)
		}
	}
}
