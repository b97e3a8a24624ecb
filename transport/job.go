package transport

import "strconv"

// Job has the facts that a LOCK states about its work. Servers that are too old for them ignore them.
type Job struct {
	Reports  bool   // the UNLOCK will have an exit status, so a hold that ends without one has failed
	Resumes  bool   // the work is saved when it gives way, and goes on from its checkpoint
	Attended bool   // the client's user watches it on a terminal
	Digest   uint64 // of the whole command line; 0 = not known
}

// TimeoutSetting comes before the CANCEL of a run whose time limit has passed. It says that the command could not be started.
const TimeoutSetting = "exit none 75\n"

// IsTimeout reports whether the settings of a CANCEL say that its LOCK has given up.
func (e Exit) IsTimeout() bool { return e.NotRun && e.Status != 0 }

func (x *Extras) appendJob(dst []byte) []byte {
	if x.Login != "" {
		dst = appendLine(dst, "login", x.Login)
	}
	if x.Job.Reports {
		dst = appendBool(dst, "reports", true)
	}
	if x.Job.Resumes {
		dst = appendBool(dst, "resumes", true)
	}
	if x.Job.Attended {
		dst = appendBool(dst, "attended", true)
	}
	if x.Job.Digest != 0 {
		dst = appendLine(dst, "digest", strconv.FormatUint(x.Job.Digest, 16))
	}
	if x.Exit.Saved {
		dst = appendLine(dst, "outcome", "saved")
	}
	return dst
}

func (x *Extras) takeJob(key string, rest []byte) (fault *Fault) {
	switch key {
	case "login":
		x.Login, fault = name("login name", firstWord(rest))
	case "reports":
		x.Job.Reports = isTrue(rest)
	case "resumes":
		x.Job.Resumes = isTrue(rest)
	case "attended":
		x.Job.Attended = isTrue(rest)
	case "digest":
		n, err := strconv.ParseUint(firstWord(rest), 16, 64)
		if err != nil {
			return Faultf(WordBadRequest, "digest needs at most 16 hexadecimal digits, not %s", quote(firstWord(rest)))
		}
		x.Job.Digest = n
	case "outcome":
		if firstWord(rest) != "saved" {
			return Faultf(WordBadRequest, "outcome must be saved, not %s", quote(firstWord(rest)))
		}
		x.Exit = Exit{Saved: true}
	}
	return fault
}
