package command

import (
	"slices"
	"strings"

	"github.com/countersign/countersign/internal/operating/pasted"
)

// cleanArguments removes what xargs or a shell passes on from a list or a script that Windows has saved: the CR at the
// end of a line, and a byte order mark before the first one. To name a record that really has either, escape it in the
// subject, as the CLI prints it.
func cleanArguments(args []string) []string {
	cleaned := make([]string, len(args))
	for i, arg := range args {
		cleaned[i] = strings.TrimSuffix(strings.TrimPrefix(arg, pasted.ByteOrderMark), "\r")
	}
	isErasure := slices.Contains(cleaned, "erase")
	hasRecords := slices.ContainsFunc(cleaned, func(arg string) bool { return isSubject(arg) || isJobID(arg) })
	var kept []string
	for i, arg := range args {
		flagName := flagOf(cleaned, i)
		switch {
		case isErasure && (flagName == "id" || flagName == "data-subject"):
			kept = append(kept, arg) // the stored name can have them too: see [call.checkErasedName]
		case arg == "\r" && hasRecords && flagName == "": // a blank line, which xargs leaves out of a clean list
		default:
			kept = append(kept, cleaned[i])
		}
	}
	return kept
}

// flagOf returns the name of the flag whose value an argument has or can be, or "".
func flagOf(args []string, i int) string {
	if name, _, hasValue := splitFlag(args[i]); hasValue {
		return name
	}
	if i == 0 {
		return ""
	}
	if name, _, hasValue := splitFlag(args[i-1]); !hasValue {
		return name
	}
	return ""
}
