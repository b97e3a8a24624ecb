// Package keystest makes key files and certificates for tests.
package keystest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/conn/keys"
)

// File writes a new key file with the keys of a role, and returns its path.
func File(t testing.TB, role keys.Role, list ...keys.Key) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), role.String()+".key")
	Write(t, path, role, list...)
	return path
}

// Write replaces a key file.
func Write(t testing.TB, path string, role keys.Role, list ...keys.Key) {
	t.Helper()
	var text []byte
	for _, k := range list {
		lower, err := k.For(role)
		check(t, err)
		text = append(text, lower.Line()+"\n"...)
	}
	replace(t, path, text)
}

// Load returns the credentials of a role.
func Load(t testing.TB, role keys.Role, list ...keys.Key) *keys.Credentials {
	t.Helper()
	c, err := keys.Load(keys.Files{Keys: File(t, role, list...)}, keys.Identity{Name: "a " + role.String()})
	check(t, err)
	return c
}

// TokenFile writes a token file that the first key has signed, and that names no servers. It returns the files for [keys.Load].
func TokenFile(t testing.TB, role, name string, expires time.Time, list ...keys.Key) (keys.Token, keys.Files) {
	t.Helper()
	token, text, err := keys.SignTokenFile(list, role, name, expires)
	check(t, err)
	path := filepath.Join(t.TempDir(), "client.toml")
	check(t, os.WriteFile(path, []byte("token = '''\n"+string(text)+"'''\n"), 0o600))
	return token, keys.Files{Cert: path, CertKey: path, CA: path}
}

// Site is a site's own certificate authority (CA).
type Site struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

// NewSite makes a certificate authority.
func NewSite(t testing.TB) *Site {
	t.Helper()
	s := &Site{}
	s.cert, s.key = s.sign(t, &x509.Certificate{
		Subject: pkix.Name{CommonName: "site"}, NotAfter: time.Now().AddDate(100, 0, 0),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	})
	return s
}

// Issue writes a certificate that is valid for a day into dir, with its private key and the
// authority's certificate. The parameter unit is the OU of its subject.
func (s *Site) Issue(t testing.TB, dir, name, unit string) keys.Files {
	t.Helper()
	return s.IssueFor(t, dir, name, unit, 23*time.Hour)
}

// IssueFor is like Issue, for a certificate that is an hour old and has the given time left.
func (s *Site) IssueFor(t testing.TB, dir, name, unit string, left time.Duration) keys.Files {
	t.Helper()
	cert, key := s.sign(t, &x509.Certificate{
		Subject:   pkix.Name{CommonName: name, OrganizationalUnit: []string{unit}},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(left),
	})
	der, err := x509.MarshalPKCS8PrivateKey(key)
	check(t, err)
	f := keys.Files{Cert: filepath.Join(dir, "cert.pem"), CertKey: filepath.Join(dir, "key.pem"), CA: filepath.Join(dir, "ca.pem")}
	replace(t, f.Cert, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw}))
	replace(t, f.CertKey, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}))
	replace(t, f.CA, s.authorityPEM())
	return f
}

// authorityPEM returns the authority's certificate.
func (s *Site) authorityPEM() []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.cert.Raw})
}

func (s *Site) sign(t testing.TB, template *x509.Certificate) (*x509.Certificate, *ecdsa.PrivateKey) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	check(t, err)
	parent, signer := s.cert, s.key
	if parent == nil {
		parent, signer = template, key
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, &key.PublicKey, signer)
	check(t, err)
	cert, err := x509.ParseCertificate(der)
	check(t, err)
	return cert, key
}

// replace writes a file so that a reader sees the old or the new content.
func replace(t testing.TB, path string, text []byte) {
	t.Helper()
	check(t, os.WriteFile(path+".new", text, 0o600))
	check(t, os.Rename(path+".new", path))
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
