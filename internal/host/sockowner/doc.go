// Package sockowner asks the kernel which user has opened a TCP socket. A server can so identify a
// client on its own host, as it could on a UNIX socket.
package sockowner
