package rules

import (
	"strconv"
	"strings"

	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/relay"
)

// An attempt is lost if its lease ends without any news, as when its relay dies. Until an effect has failed, all its
// attempts are lost ones. After a failure, their number stands before the text of LastError. There operators see it,
// and releases that don't know it carry it along, or replace it with the next failure.
const (
	beforeLostCount = "attempts that have ended without any news: "
	afterLostCount  = ", after this error: "
)

// LostAttempts returns how many attempts of the first effect have ended without any news since its last failure. Call
// it on the result of [OwnerLease.Begin].
func (l OwnerLease) LostAttempts() int {
	if l.LastError == "" {
		return l.Attempts
	}
	lost, _ := splitLastError(l.LastError)
	return min(lost, l.Attempts)
}

// countLostAttempt returns LastError after one more lost attempt.
func countLostAttempt(lastError string) string {
	if lastError == "" {
		return ""
	}
	lost, failure := splitLastError(lastError)
	return joinLastError(lost+1, failure)
}

// errorOfFailure returns LastError after a failure. A text that could be read as a count gets the true one before it.
func errorOfFailure(text string) string {
	if strings.HasPrefix(text, beforeLostCount) {
		return joinLastError(0, text)
	}
	return repeat.ErrorText(text, relay.MaxErrorBytes)
}

func joinLastError(lost int, failure string) string {
	return repeat.ErrorText(beforeLostCount+strconv.Itoa(lost)+afterLostCount+failure, relay.MaxErrorBytes)
}

func splitLastError(lastError string) (lost int, failure string) {
	rest, hasPrefix := strings.CutPrefix(lastError, beforeLostCount)
	count, failure, hasCount := strings.Cut(rest, afterLostCount)
	lost, err := strconv.Atoi(count)
	if !hasPrefix || !hasCount || err != nil || lost < 0 {
		return 0, lastError
	}
	return lost, failure
}
