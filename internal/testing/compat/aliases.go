package main

import (
	"fmt"
	"strings"
)

const enginePath = "github.com/countersign/countersign/store/engine"

// aliases are the released types of package engine that are aliases, with the internal packages that declare them. apidiff
// does not follow a type into another package. The engine's TestDomainsKeepTheirMethods pins their methods.
var aliases = map[string]string{
	"Acts":         "acts",
	"AnswerReader": "answers",
	"Answers":      "answers",
	"Events":       "events",
	"Keys":         "seal",
	"Ledger":       "ledger",
	"Owners":       "owners",
	"Projections":  "owners",
	"Queues":       "jobs",
	"Relays":       "owners",
	"Retention":    "prune",
}

// isOnlyAlias reports whether a message of apidiff is about one of the aliases, or about a field that still embeds it.
func isOnlyAlias(message string) bool {
	subject, change, _ := strings.Cut(message, ": changed from ")
	name := subject[strings.LastIndex(subject, ".")+1:]
	home, isAlias := aliases[name]
	switch {
	case !isAlias:
		return false
	case subject == "./store/engine."+name:
		return change == fmt.Sprintf("%[1]s to %[2]s/internal/%[3]s.%[1]s", name, enginePath, home)
	case strings.HasPrefix(subject, "./store/engine."):
		return change == fmt.Sprintf("*%[1]s to *%[1]s", name)
	}
	return change == fmt.Sprintf("*%[1]s.%[2]s to *%[1]s.%[2]s", enginePath, name)
}
