package explain

import "github.com/lockerd/lockerd/cluster/api"

// WasUsed reports whether a lock had a holder or a waiter.
func WasUsed(u api.Usage) bool { return u.Holds+u.GaveUp+u.Waiting > 0 }

// PerPeriod divides one of the times in u by the length of its period, without the gaps.
func PerPeriod(u api.Usage, ms int64) float64 {
	return float64(ms) / float64(max(u.Until-u.Since-u.Missing, 1))
}

// UserShare returns one user's part of the held time, from 0 to 1.
func UserShare(u api.Usage, user api.UserUsage) float64 {
	var listed int64 // unlike u.Held, it includes the time in gaps
	for _, v := range u.Users {
		listed += v.Held
	}
	return float64(user.Held) / float64(max(u.Held, listed, 1))
}
