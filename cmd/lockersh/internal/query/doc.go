// Package query answers small questions about a request and its locks.
package query
