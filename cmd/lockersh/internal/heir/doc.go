// Package heir describes a hold to the processes that outlive lockersh: the shepherd, the keeper and the courier.
package heir
