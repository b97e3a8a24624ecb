// Package nested reads the holds under which a lockersh runs, and finds the share of such a hold that covers a request.
package nested
