package keys

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"strings"
)

// Export returns the credentials of a client in PEM, for TLS libraries that cannot issue a
// certificate from a key. The text has a certificate with the role client from the first key, the
// certificate's private key, and the authorities that verify the nodes of all keys.
func Export(list []Key, name string) ([]byte, error) {
	if !validName(name) {
		return nil, fmt.Errorf("the name in a certificate needs 1 to %d bytes of printable UTF-8", maxTokenName)
	}
	return export(list, name)
}

// ExportForAnyUser is like [Export], but the certificate has no name. Its client states the user, as
// a client with a key does: see userProtocol.
func ExportForAnyUser(list []Key) ([]byte, error) { return export(list, "") }

func export(list []Key, name string) ([]byte, error) {
	if len(list) == 0 {
		return nil, errors.New("no key is given")
	}
	// Programs trust every certificate in the text. So this one must be useless for a server.
	cert, err := list[0].issueFor(Identity{Role: Client, Name: name}, x509.ExtKeyUsageClientAuth)
	if err != nil {
		return nil, err
	}
	return bundle(cert.Certificate[0], cert.PrivateKey, list)
}

// bundle returns a certificate, its private key and the authorities of the nodes, in PEM.
func bundle(cert []byte, key any, list []Key) ([]byte, error) {
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, fmt.Errorf("encode the private key: %w", err)
	}
	text := appendPEM(appendPEM(nil, "CERTIFICATE", cert), "PRIVATE KEY", private)
	return appendNodeAuthorities(text, list)
}

// userProtocol is the prefix of the ALPN protocol name with which a client states its user, in hexadecimal.
const userProtocol = "lockerd-user-"

// withStatedUser gives the name in protocols to a peer whose certificate is from [ExportForAnyUser].
func (p Peer) withStatedUser(protocols []string) Peer {
	if p.Name != "" || p.Key == "" || p.Role != Client {
		return p
	}
	for _, protocol := range protocols {
		digits, found := strings.CutPrefix(protocol, userProtocol)
		name, err := hex.DecodeString(digits)
		if found && err == nil && validName(string(name)) {
			p.Name = string(name)
		}
	}
	return p
}

// appendNodeAuthorities appends the authorities of servers and agents. A client key has only their
// public keys, so they cannot sign their own certificates. But OpenSSL wants a chain to end in a
// self-signed certificate. A new root therefore signs them, and its private key is discarded.
func appendNodeAuthorities(text []byte, list []Key) ([]byte, error) {
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("make a private key: %w", err)
	}
	id := rand.Text()[:20]
	root := &x509.Certificate{
		Subject:   pkix.Name{CommonName: "lockerd root " + id},
		NotBefore: always, NotAfter: forever,
		IsCA: true, BasicConstraintsValid: true, MaxPathLen: 1, KeyUsage: x509.KeyUsageCertSign,
		PublicKey: &private.PublicKey, SubjectKeyId: []byte(id),
	}
	all := []*x509.Certificate{root}
	for _, k := range list {
		all = append(all, k.authorityCert(Server), k.authorityCert(Agent))
	}
	for _, ca := range all {
		der, err := x509.CreateCertificate(rand.Reader, ca, root, ca.PublicKey, private)
		if err != nil {
			return nil, fmt.Errorf("sign the certificate of the %s: %w", ca.Subject.CommonName, err)
		}
		text = appendPEM(text, "CERTIFICATE", der)
	}
	return text, nil
}

func appendPEM(text []byte, kind string, der []byte) []byte {
	return append(text, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})...)
}
