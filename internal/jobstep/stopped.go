package jobstep

import "strings"

// No handler can resume a job that has stored steps and is no flow, so the migration to format 8 stops it for good.

const stoppedPrefix = "the job was stopped for good, because "

// The errors of stopped jobs. They are stored format.
const (
	StoppedWithSteps = stoppedPrefix + "its handler would repeat its stored steps: " +
		"settle its calls, finish or undo its work yourself, and cancel it"
	StoppedCompensation = stoppedPrefix + "it compensates for a job whose stored steps it can't read: " +
		"settle the calls of both jobs, undo the work yourself, and cancel this job and then that one"
)

// SaysStopped reports whether the last error of a quarantined job says that it was stopped. Use it only to advise
// operators: the store decides by a field of its own, which no handler can set.
func SaysStopped(lastError string) bool { return strings.HasPrefix(lastError, stoppedPrefix) }
