package api

import "time"

// States of a [TokenFile].
const (
	TokenValid   = "valid"
	TokenExpired = "expired"
	TokenRevoked = "revoked"

	TokenKeyRemoved = "key-removed" // no member has the key that has signed the file
)

// TokenFile describes a token file, without its secret. It is also the body of POST /v1/tokens.
type TokenFile struct {
	ID      string    `json:"id"`   // 16 hexadecimal digits
	Name    string    `json:"name"` // the user that the file proves
	Role    string    `json:"role"` // client, reader, operator or admin
	Key     string    `json:"key"`  // id of the key that has signed the file; the file ends with that key
	Issued  time.Time `json:"issued"`
	Expires time.Time `json:"expires"`
	State   string    `json:"state,omitempty"` // valid, expired, revoked or key-removed; a request needs none
}

// TokenFiles is the answer to GET /v1/tokens.
type TokenFiles struct {
	Files []TokenFile `json:"files"` // sorted by name and expiry

	KeyUsers []KeyUser `json:"client_key_users"`  // the latest first
	Since    time.Time `json:"since"`             // client_key_users is complete from this time on, apart from unasked
	Unasked  []string  `json:"unasked,omitempty"` // servers that have not answered, so that their clients may be missing
}

// KeyUser is a user who has connected to a server with the client key, from another host.
type KeyUser struct {
	User    string    `json:"user"` // as the client has stated it
	Address string    `json:"address"`
	Last    time.Time `json:"last"` // its latest connection
}
