package keys

import (
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// tokenPrefix begins the signed part of every token. The signed part of a certificate begins
// differently, with the byte 0x30. So the signature of a token is never valid for a certificate,
// although the same authority signs both.
const tokenPrefix = "lockerd-token-1."

const (
	maxToken     = 2048 // bytes
	maxTokenName = 255  // bytes
)

// The roles of tokens.
const (
	Admin    = "admin"
	Operator = "operator"
	Reader   = "reader"
)

// TokenID identifies a token. It is random.
type TokenID uint64

func (id TokenID) String() string { return fmt.Sprintf("%016x", uint64(id)) }

// ParseTokenID reads what [TokenID.String] returns.
func ParseTokenID(s string) (TokenID, error) {
	n, err := strconv.ParseUint(s, 16, 64)
	if err != nil || len(s) != 16 {
		return 0, errors.New("the id of a token has 16 hexadecimal digits")
	}
	return TokenID(n), nil
}

// Token gives its bearer a role at the HTTP port. That of a token file works at the client port too, may also have
// the role client, and has neither Authorities nor a text.
type Token struct {
	ID      TokenID `json:"id"`
	Role    string  `json:"role"`    // Admin, Operator or Reader
	Name    string  `json:"name"`    // the bearer's name, for logs and lock rules
	Expires int64   `json:"expires"` // Unix time in seconds

	// Authorities contains the public keys of the agent authority and the server authority. The
	// bearer uses them to verify a node before sending the token to it.
	Authorities []byte `json:"ca"`

	text string
}

// Text returns the token as it is stored and sent: tokenPrefix + FIELDS + "." + SIGNATURE. FIELDS
// is the token as JSON, and SIGNATURE covers the prefix and FIELDS. Both are in base64url. The text
// is a secret.
func (t Token) Text() string { return t.text }

// String returns the id, so that a token that gets into a message shows no secret.
func (t Token) String() string { return "token " + t.ID.String() }

// Sign makes a token. It needs a server key.
func (k Key) Sign(role, name string, expires time.Time) (Token, error) {
	switch {
	case k.role != Server:
		return Token{}, fmt.Errorf("only a key of the role server can sign tokens, and this one has the role %v", k.role)
	case !slices.Contains([]string{Admin, Operator, Reader}, role):
		return Token{}, fmt.Errorf("the role %q is unknown: use admin, operator or reader", role)
	case !validName(name):
		return Token{}, fmt.Errorf("the name in a token needs 1 to %d bytes of printable UTF-8", maxTokenName)
	}
	var id [8]byte
	rand.Read(id[:]) // never fails
	t := Token{
		ID: TokenID(binary.BigEndian.Uint64(id[:])), Role: role, Name: name, Expires: expires.Unix(),
		Authorities: append(publicBytes(k.public[Agent]), publicBytes(k.public[Server])...),
	}
	var fields strings.Builder
	out := json.NewEncoder(&fields)
	out.SetEscapeHTML(false) // with escapes, a name full of "<" would make the token exceed maxToken
	if err := out.Encode(t); err != nil {
		return Token{}, fmt.Errorf("encode the token: %w", err)
	}
	signed := tokenPrefix + base64.RawURLEncoding.EncodeToString([]byte(fields.String()))
	sum := sha256.Sum256([]byte(signed))
	signature, err := ecdsa.SignASN1(rand.Reader, k.authority(Server), sum[:])
	if err != nil {
		return Token{}, fmt.Errorf("sign the token: %w", err)
	}
	t.text = signed + "." + base64.RawURLEncoding.EncodeToString(signature)
	return t, nil
}

func validName(name string) bool {
	return name != "" && len(name) <= maxTokenName && !strings.ContainsFunc(name, func(r rune) bool { return !strconv.IsPrint(r) || r == '\ufffd' })
}

var (
	errNoToken     = errors.New("this is not a whole token: lockctl token makes one")
	errIsTokenFile = errors.New("this is not a plain token: name a file from lockctl token create in LOCKERD_CLIENT_CONFIG")
)

// ParseToken reads a token, and checks that it is not truncated or damaged. A forged token passes
// this check, because the signature is checked with a public key from the token itself. Nodes use
// [Credentials.CheckToken].
func ParseToken(text string) (Token, error) {
	t, _, err := parseToken(text)
	return t, err
}

// parseToken is like ParseToken, and also returns the key that has signed the token. That Key has
// no secret, only the public keys from Token.Authorities.
func parseToken(text string) (t Token, signer Key, err error) {
	text = trim(text)
	rest, ok := strings.CutPrefix(text, tokenPrefix)
	if !ok && strings.Contains(text, privateMark) {
		return Token{}, Key{}, errIsTokenFile
	}
	if !ok && strings.Contains(text, "-key-1.") {
		return Token{}, Key{}, errors.New("this is a key, not a token")
	}
	if !ok || len(text) > maxToken {
		return Token{}, Key{}, errNoToken
	}
	body, end, _ := strings.Cut(rest, ".")
	fields, err1 := base64.RawURLEncoding.DecodeString(body)
	signature, err2 := base64.RawURLEncoding.DecodeString(end)
	if err1 != nil || err2 != nil || json.Unmarshal(fields, &t) != nil {
		return Token{}, Key{}, errNoToken
	}
	sum := sha256.Sum256([]byte(tokenPrefix + body))
	if signer.public, err = parseAuthorities(Agent, t.Authorities); err != nil || !ecdsa.VerifyASN1(signer.public[Server], sum[:], signature) {
		return Token{}, Key{}, errNoToken
	}
	t.text = text
	return t, signer, nil
}

// ReadToken reads a file with one token.
func ReadToken(path string) (Token, error) {
	text, err := readFile("token file", path)
	if err != nil {
		return Token{}, err
	}
	t, err := ParseToken(string(text))
	if err != nil {
		return Token{}, fmt.Errorf("token file %s: %w", path, err)
	}
	return t, nil
}

// Credentials returns credentials for the token's bearer. They contain no certificate, and trust
// only the nodes that use the cluster key that signed the token.
func (t Token) Credentials() (*Credentials, error) {
	_, signer, err := parseToken(t.text)
	if err != nil {
		return nil, err
	}
	c := &Credentials{conns: make(map[*Conn]struct{})}
	c.current.Store(&loaded{keys: []Key{signer}})
	return c, nil
}

// CheckToken parses a token, and verifies that one of c's keys has signed it and that it has not
// expired by this host's clock. It does not check whether the token is revoked.
func (c *Credentials) CheckToken(text string) (Token, error) {
	t, signer, err := parseToken(text)
	if err != nil {
		return Token{}, err
	}
	if !slices.ContainsFunc(c.Keys(), func(k Key) bool { return k.public[Server].Equal(signer.public[Server]) }) {
		return Token{}, fmt.Errorf("%v was signed with the key %s, which this node does not have: make a new token", t, signer.ID())
	}
	if end, now := time.Unix(t.Expires, 0), time.Now(); !now.Before(end) {
		return Token{}, fmt.Errorf("%v of %s has expired at %s, and this node's clock shows %s: make a new token",
			t, t.Name, end.UTC().Format(time.RFC3339), now.UTC().Format(time.RFC3339))
	}
	return t, nil
}
