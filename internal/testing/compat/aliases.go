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
	"Projections":  "projections",
	"Queues":       "jobs",
	"Relays":       "outbox",
	"Retention":    "prune",
}

// formerHomes are the internal packages that declared some of these types in release 8df8771.
var formerHomes = map[string]string{
	"Projections": "owners",
	"Relays":      "owners",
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
		before, after, _ := strings.Cut(change, " to ")
		wasSame := before == name || before == internalType(formerHomes[name], name)
		return wasSame && after == internalType(home, name)
	case strings.HasPrefix(subject, "./store/engine."):
		return change == fmt.Sprintf("*%[1]s to *%[1]s", name)
	}
	return change == fmt.Sprintf("*%[1]s.%[2]s to *%[1]s.%[2]s", enginePath, name)
}

// internalType returns how apidiff names a type of one of the engine's internal packages.
func internalType(home, name string) string {
	return fmt.Sprintf("%s/internal/%s.%s", enginePath, home, name)
}
