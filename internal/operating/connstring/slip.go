package connstring

import (
	"errors"
	"path/filepath"
	"regexp"
	"strings"
)

// ErrSlip says why no file is created for a name that [IsSlip] matches.
var ErrSlip = errors.New("there is no such file, and its name looks like a mistake: to create it anyway, write a path that begins with ./")

var (
	// isValue matches the value of a switch, as in "-new-jobs false", and what programs print for a missing value.
	isValue = regexp.MustCompile(`^(?i:true|false|t|f|y|n|0|1|yes|no|on|off|null|nil|none|undefined)$`).MatchString
	// isVerb matches the subcommands that other servers and migration tools have, as in "migrate up".
	isVerb = regexp.MustCompile(`^(up|down|status|latest|deploy|help|version|serve|start|run|migrate)$`).MatchString
	// isVariableName matches a variable that has lost its $, and the placeholder of the help.
	isVariableName = regexp.MustCompile(`^(COUNTERSIGN_(DATABASE|KEYS)|DATABASE(_URL)?)(=|$)`).MatchString
	// hasVariable matches what a shell, Kubernetes, Windows or a template should have replaced.
	hasVariable = regexp.MustCompile(`^\$|\$[({]|\$[A-Z_]{2}|%[A-Za-z_]\w{2,}%|\{\{`).MatchString
	// hasStrayMark matches a flag, a <placeholder>, a quote that no shell has removed, and a space at either end.
	hasStrayMark = regexp.MustCompile("^[\\p{Pd}\u2212<=\"'`\\p{Pi}„\\s]|\\s$").MatchString
)

// IsSlip reports whether a path is no name that somebody would give a new database. A path that begins with ./ is
// always meant. Ask only about a file that does not exist, because an existing one has data under any name.
func IsSlip(path string) bool {
	if strings.HasPrefix(filepath.ToSlash(path), "./") {
		return false
	}
	file := filepath.Base(path) // its folder must exist, so that name is no mistake
	return isValue(path) || isVerb(path) || isVariableName(path) || hasVariable(file) || hasStrayMark(path)
}
