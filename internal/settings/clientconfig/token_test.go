package clientconfig

import (
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/conn/keys"
)

// tokenFile returns a token file, and a line of its private key.
func tokenFile(t testing.TB) (text, secret string) {
	_, pem, err := keys.SignTokenFile([]keys.Key{keys.New()}, "client", "ann", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	_, private, _ := strings.Cut(string(pem), "BEGIN PRIVATE KEY-----\n")
	return "servers = [\"lock1\"]\ntoken = '''\n" + string(pem) + "'''\n# a comment\n", strings.Fields(private)[1][:20]
}

func TestTokenFileIsReadOrRefusedAsItWasSaved(t *testing.T) {
	text, secret := tokenFile(t)
	second, _ := tokenFile(t)
	_, otherPEM, _ := strings.Cut(second, "token = ")
	lastBlock := strings.LastIndex(text, "-----BEGIN")
	for name, c := range map[string]struct{ text, want string }{
		"as written":        {text, ""},
		"CRLF and a BOM":    {"\ufeff" + strings.ReplaceAll(text, "\n", "\r\n"), ""},
		"no last newline":   {strings.TrimSpace(text), ""},
		"trailing blanks":   {strings.ReplaceAll(text, "\n", " \n"), ""},
		"with defaults":     {text + "[lockersh]\nquiet = true\n", ""},
		"only CR":           {strings.ReplaceAll(text, "\n", "\r"), "LF or CRLF"},
		"indented":          {strings.ReplaceAll(text, "\n", "\n  "), "without indentation"},
		"one line":          {strings.ReplaceAll(text, "\n", " "), "line 1"},
		"no authority":      {text[:lastBlock] + "'''", "incomplete"},
		"a changed key":     {strings.Replace(text, secret, strings.Repeat("!", len(secret)), 1), "was changed"},
		"without its name":  {strings.Replace(text, "token = '''\n", "", 1), "line 2"},
		"beside a key":      {"key-file = \"client.key\"\n" + text, "no other credentials"},
		"beside other PEM":  {text + "[lockersh]\nreason = " + otherPEM, "no other PEM"},
		"with a plain text": {"token = \"lockerd-token-1." + secret + "\"", "--token-file"},
	} {
		got, err := parse("/f", c.text)
		switch {
		case c.want == "" && (err != nil || got.Keys != keys.Files{Cert: "/f", CertKey: "/f", CA: "/f"}):
			t.Errorf("%s: got %+v, %v; want the file as its own certificate", name, got, err)
		case c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), secret)):
			t.Errorf("%s: got %v, want an error with %q and without the secret", name, err, c.want)
		}
	}
}

func TestVariableWithTheFileItselfIsNotShown(t *testing.T) {
	text, secret := tokenFile(t)
	t.Setenv(Variable, text)
	if _, err := Load(); err == nil || strings.Contains(err.Error(), secret) {
		t.Errorf("got %v, want an error without the secret", err)
	}
}

func FuzzTokenFile(f *testing.F) {
	text, secret := tokenFile(f)
	f.Add(text)
	f.Add(strings.ReplaceAll(text, "\n", "\r\n"))
	f.Fuzz(func(t *testing.T, text string) {
		c, err := parse("/f", text)
		_, unusable := keys.ParseTokenFile([]byte(text))
		switch {
		case err != nil && strings.Contains(text, "PRIVATE KEY") && strings.Contains(err.Error(), secret):
			t.Errorf("the error %q shows the secret", err)
		case err == nil && c.Keys.Cert == "/f" && !strings.Contains(text, "tls-") && unusable != nil:
			t.Errorf("the file is accepted, but is no certificate: %v", unusable)
		}
	})
}
