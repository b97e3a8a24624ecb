package api

// Phrase is a part of a text that gives advice. The texts of all its phrases, joined, are the whole text.
type Phrase struct {
	Text   string `json:"text"`             // for a user of lockctl
	Remedy string `json:"remedy,omitempty"` // the step that this phrase advises, if a program may offer it in its own way; show the text for an unknown one
}

// Remedies of a [Phrase].
const (
	RemedyBreak        = "break"         // break the hold
	RemedyBreakNow     = "break-now"     // end the hold without evidence that its job has ended
	RemedyForget       = "forget"        // free the locks of a host that is down
	RemedyForgetSilent = "forget-silent" // do so for all hosts that have long been silent
	RemedyResume       = "resume"        // look at the grant stops and drains, and end some
	RemedyResumeHost   = "resume-host"   // end the drain of a host
	RemedyThaw         = "thaw"          // end a freeze
	RemedyFindHold     = "find-hold"     // look up the lock of a hold
	RemedyListHosts    = "list-hosts"    // look at the hosts, before the next step
)

// ProblemPhrases has the two texts of a [Problem] in phrases. A text that names no remedy is left out.
type ProblemPhrases struct {
	Text []Phrase `json:"text,omitempty"`
	Do   []Phrase `json:"do,omitempty"`
}
