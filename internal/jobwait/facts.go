package jobwait

import "strings"

// Facts are what decides the reason of a waiting job.
type Facts struct {
	IsHeld    bool
	Stored    Wait // what its last run has left it waiting for; empty if that is not known
	HasFailed bool // its last attempt has failed
	IsLater   bool // its time has not come

	// These are about other rows. They count only if the facts above make the job due, so nobody needs to read them for other jobs.
	IsBehindOrderKey bool
	IsRateLimited    bool
}

// Wait returns the reason. The first case that applies decides, and the SQL views follow the same order.
func (f Facts) Wait() Wait {
	switch {
	case f.IsHeld:
		return Held
	case f.Stored.OutlastsDueTime():
		return f.Stored
	case f.IsLater && (f.Stored == Sleeping || f.Stored == Signal):
		return f.Stored
	case f.HasFailed, f.Stored == Retrying: // also after the back-off, or a job that keeps failing would look healthy in between
		return Retrying
	case f.IsLater:
		return Scheduled
	case f.IsBehindOrderKey:
		return Ordered
	case f.IsRateLimited:
		return RateLimited
	}
	return Due
}

// OutlastsDueTime reports whether the due time of a job with this reason is only that of its next check. What it waits for has then
// not happened, so whoever ends such a wait must remove the stored reason, even from a job that is due.
func (w Wait) OutlastsDueTime() bool { return w == InDoubt || w == Children }

// InDoubtWords is the WaitsFor of a flow with a call in doubt.
const InDoubtWords = "a call that is in doubt"

// beginnings are how the texts begin that flows store as their WaitsFor.
var beginnings = []struct {
	text string
	wait Wait
}{
	{"the end of the sleep", Sleeping},
	{"signal ", Signal},
	{"the child", Children},
	{"the end of its ", Children},
	{InDoubtWords, InDoubt},
	{"the next attempt", Retrying},
	{"its next run", Retrying},
}

// FromWords returns the reason that the WaitsFor of a flow stands for, or "". It is for flows whose stored reason is missing, or
// can't be read.
func FromWords(waitsFor string) Wait {
	for _, b := range beginnings {
		if strings.HasPrefix(waitsFor, b.text) {
			return b.wait
		}
	}
	return ""
}

// A Setback says why a job is released, if not because its handler has asked for that.
type Setback struct {
	// IsOutage says that the job's function could not begin, because a store was unavailable. The release counts as no postponement.
	IsOutage bool

	Wait  Wait   // Retrying or InDoubt; empty if there is no setback
	Error string // of Retrying
}
