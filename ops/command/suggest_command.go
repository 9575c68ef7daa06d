package command

import (
	"fmt"
	"strings"
)

// foreignCommands are the words of other tools and of guesses, with what does their job here. They are only suggested, and never run.
var foreignCommands = map[string]string{
	"ls": "list", "get": "show", "describe": "show", "inspect": "show", "history": "show", "timeline": "show",
	"health": "status", "stats": "status", "ui": "console", "web": "console", "dashboard": "console", "serve": "console",
	"requeue": "retry", "redrive": "replay", "compensate": "undo", "kill": "cancel", "terminate": "cancel", "discard": "cancel",
	"unpause": "resume", "delete": "erase", "gdpr": "erase", "purge": "prune", "cleanup": "prune", "log": "acts", "check": "verify",
}

// noSuchCommand returns the error for an unknown first argument. shown is that argument without a password.
func (c *call) noSuchCommand(word, shown string) error {
	if meant := guessCommand(strings.ToLower(word)); meant != "" {
		return fmt.Errorf("there is no command %q: did you mean %s %s? For all commands, see %[2]s -h", shown, c.program.Name, meant)
	}
	return fmt.Errorf("there is no command %q: see %s -h", shown, c.program.Name)
}

// guessCommand returns "" if nothing comes near.
func guessCommand(word string) string {
	if kindNamed(word) != "" {
		return "list " + word
	}
	if meant, isKnown := foreignCommands[word]; isKnown {
		return meant
	}
	var names []string
	for _, c := range commands {
		names = append(names, c.allNames()...)
	}
	return nearestWord(word, names)
}

// nearestWord returns the candidate that differs least from word, or "" if none differs by only a typing mistake or two.
func nearestWord(word string, candidates []string) string {
	nearest := ""
	limit := min(2, len(word)/2)
	for _, candidate := range candidates {
		if distance := editDistance(word, candidate); distance <= limit {
			nearest = candidate
			limit = distance - 1
		}
	}
	return nearest
}

// editDistance is the Levenshtein distance of the bytes. It keeps one row of the usual table.
func editDistance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			replaced := diagonal
			if a[i] != b[j] {
				replaced++
			}
			diagonal = row[j+1]
			row[j+1] = min(replaced, row[j]+1, row[j+1]+1)
		}
	}
	return row[len(b)]
}
