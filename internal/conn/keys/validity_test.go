package keys

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"testing"
	"time"
)

func TestRenewalIsDueBeforeAnyCertificateOfTheChainEnds(t *testing.T) {
	day := func(n int) time.Time { return time.Date(2030, 1, n, 0, 0, 0, 0, time.UTC) }
	cert := func(name string, from, until int) *x509.Certificate {
		return &x509.Certificate{Subject: pkix.Name{CommonName: name}, NotBefore: day(from), NotAfter: day(until)}
	}
	year, short, ca, oldCA := cert("year", 0, 365), cert("short", 0, 4), cert("ca", -900, 900), cert("old", -900, 20)
	for _, c := range []struct {
		chains     [][]*x509.Certificate
		subject    string
		due, until int
	}{
		{[][]*x509.Certificate{{year, ca}}, "year", 335, 365},
		{[][]*x509.Certificate{{short, ca}}, "short", 3, 4},
		{[][]*x509.Certificate{{year, oldCA}}, "old", -10, 20},
		{[][]*x509.Certificate{{short, oldCA}}, "old", -10, 4},
		{[][]*x509.Certificate{{short, oldCA}, {short, ca}}, "short", 3, 4},
	} {
		if v := validityOf(c.chains); v.Subject != c.subject || !v.Due.Equal(day(c.due)) || !v.Until.Equal(day(c.until)) {
			t.Errorf("got %+v, want %s due on day %d, and the end on day %d", v, c.subject, c.due, c.until)
		}
	}
}
