package keys

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// Role says what the owner of a certificate may do. Each role includes the rights of the lower
// ones.
type Role uint8

const (
	None   Role = iota // has no certificate
	Client             // takes locks
	Agent              // also gossips, and forwards requests to servers
	Server             // also takes part in Raft, and administers the cluster
)

func (r Role) String() string { return [...]string{"none", "client", "agent", "server"}[r] }

const (
	secretSize = 32
	publicSize = 65 // an uncompressed point of P-256
	sumSize    = 4

	// IDLength is the number of characters in [Key.ID].
	IDLength = 8
)

// Key is one line of a key file.
type Key struct {
	role   Role
	secret []byte
	public [Server + 1]*ecdsa.PublicKey // the authorities' public keys, by role
}

// New returns a new server key.
func New() Key {
	secret := make([]byte, secretSize)
	rand.Read(secret) // never fails
	return newKey(Server, secret, [Server + 1]*ecdsa.PublicKey{})
}

// newKey makes a key from the secret of a role. The caller passes the public keys of the
// authorities above that role, and newKey derives the others.
func newKey(role Role, secret []byte, public [Server + 1]*ecdsa.PublicKey) Key {
	k := Key{role: role, secret: secret, public: public}
	for r := role; r > None; r-- {
		k.public[r] = &k.authority(r).PublicKey
	}
	return k
}

// Role returns the highest role that the key can prove.
func (k Key) Role() Role { return k.role }

// ID names the key in lists and logs. A server key and the keys that are derived from it have
// the same id. The id is public, and proves nothing.
func (k Key) ID() string {
	sum := sha256.Sum256(publicBytes(k.public[Server]))
	return hex.EncodeToString(sum[:IDLength/2])
}

// For derives the key of a role, which must not be higher than k's own.
func (k Key) For(role Role) (Key, error) {
	if role > k.role || role == None {
		return Key{}, fmt.Errorf("the key of the role %v cannot be derived from a key of the role %v", role, k.role)
	}
	return Key{role: role, secret: k.secretOf(role), public: k.public}, nil
}

// Gossip returns the AES key for gossip. It returns nil for a client key.
func (k Key) Gossip() []byte {
	if k.role < Agent {
		return nil
	}
	return derive(k.secretOf(Agent), "gossip")
}

// secretOf returns the secret of the key's own role, or of a lower one.
func (k Key) secretOf(role Role) []byte {
	secret := k.secret
	for r := k.role; r > role; r-- {
		secret = derive(secret, (r-1).String()+" secret")
	}
	return secret
}

// authority returns the private key that signs the certificates of a role. With a probability
// of about 2^-32, the derived bytes are not a valid private key of P-256. In that case, authority
// derives new bytes with the next counter, as in FIPS 186-5, appendix A.2.2.
func (k Key) authority(role Role) *ecdsa.PrivateKey {
	for i := 0; ; i++ {
		bits := derive(k.secretOf(role), role.String()+" authority "+strconv.Itoa(i))
		if private, err := ecdsa.ParseRawPrivateKey(elliptic.P256(), bits); err == nil {
			return private
		}
	}
}

func derive(secret []byte, label string) []byte {
	b, err := hkdf.Key(sha256.New, secret, nil, "lockerd 1 "+label, secretSize)
	if err != nil {
		panic(err) // hkdf.Key fails only for a bad length, and these lengths are fixed and valid
	}
	return b
}

func publicBytes(k *ecdsa.PublicKey) []byte {
	b, err := k.Bytes()
	if err != nil {
		panic(err) // all public keys here were parsed or derived, so they are valid
	}
	return b
}

// prefix begins the line of a key. The 1 is the version of the format.
func prefix(role Role) string { return "lockerd-" + role.String() + "-key-1." }

// Line returns the key as a line of a key file, without the line's end. After the prefix come,
// in base64url: the secret, the public keys of the higher authorities in rising order, and a
// checksum. The checksum detects copying errors.
func (k Key) Line() string {
	b := bytes.Clone(k.secret)
	for r := k.role + 1; r <= Server; r++ {
		b = append(b, publicBytes(k.public[r])...)
	}
	return prefix(k.role) + base64.RawURLEncoding.EncodeToString(append(b, checksum(b)...))
}

// String returns the role and the id, so that a key that gets into a message shows no secret.
func (k Key) String() string { return k.role.String() + " key " + k.ID() }

func checksum(b []byte) []byte {
	sum := sha256.Sum256(b)
	return sum[:sumSize]
}

var errDamaged = errors.New("the key is incomplete or was changed: copy the file again")

// parseLine reads what [Key.Line] returns.
func parseLine(line string) (Key, error) {
	if strings.Count(line, "-key-1.") > 1 {
		return Key{}, errors.New("the line has two keys: put each on a line of its own")
	}
	for role := Client; role <= Server; role++ {
		if text, ok := strings.CutPrefix(line, prefix(role)); ok {
			return decodeKey(role, text)
		}
	}
	switch {
	case strings.HasPrefix(line, tokenPrefix):
		return Key{}, errors.New("this is a token, not a key")
	case strings.HasPrefix(line, "-----BEGIN"):
		return Key{}, errors.New("this is a PEM file, not a cluster key: lockctl keygen makes one")
	}
	return Key{}, errors.New("this is not a cluster key: lockctl keygen makes one")
}

func decodeKey(role Role, text string) (Key, error) {
	b, err := base64.RawURLEncoding.Strict().DecodeString(text)
	end := secretSize + int(Server-role)*publicSize
	if err != nil || len(b) != end+sumSize || !bytes.Equal(b[end:], checksum(b[:end])) {
		return Key{}, errDamaged
	}
	public, err := parseAuthorities(role+1, b[secretSize:end])
	if err != nil {
		return Key{}, errDamaged
	}
	return newKey(role, b[:secretSize], public), nil
}

// parseAuthorities reads the public keys of all roles from lowest up to Server.
func parseAuthorities(lowest Role, b []byte) (public [Server + 1]*ecdsa.PublicKey, err error) {
	if len(b) != int(Server+1-lowest)*publicSize {
		return public, errDamaged
	}
	for r := lowest; r <= Server && err == nil; r, b = r+1, b[publicSize:] {
		public[r], err = ecdsa.ParseUncompressedPublicKey(elliptic.P256(), b[:publicSize])
	}
	return public, err
}
