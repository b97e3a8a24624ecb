package keys

import (
	"crypto/x509"
	"time"
)

// renewAhead is the longest time before the end of a certificate at which it is due for renewal.
const renewAhead = 30 * 24 * time.Hour

// Validity is the time in which a site's own certificate works, together with its authorities. It is
// zero for certificates from a cluster key, which never expire.
type Validity struct {
	From, Until time.Time

	// Due is 30 days before the end, or the start of the last quarter of a shorter life. So a
	// certificate that a program renews after two thirds of its life is never due.
	Due        time.Time
	Subject    string    // common name of the certificate that is due first
	SubjectEnd time.Time // when that certificate ends
}

// Validity describes the certificate in use.
func (c *Credentials) Validity() Validity { return c.current.Load().validity }

// validityOf returns the validity of the chain that lasts longest. There are several chains while a
// site changes its authority.
func validityOf(chains [][]*x509.Certificate) (best Validity) {
	for _, chain := range chains {
		var v Validity
		for i, c := range chain {
			if c.NotBefore.After(v.From) {
				v.From = c.NotBefore
			}
			if i == 0 || c.NotAfter.Before(v.Until) {
				v.Until = c.NotAfter
			}
			if due := c.NotAfter.Add(-min(renewAhead, c.NotAfter.Sub(c.NotBefore)/4)); i == 0 || due.Before(v.Due) {
				v.Due, v.Subject, v.SubjectEnd = due, c.Subject.CommonName, c.NotAfter
			}
		}
		if v.Until.After(best.Until) || v.Until.Equal(best.Until) && v.Due.After(best.Due) {
			best = v
		}
	}
	return best
}
