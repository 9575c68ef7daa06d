package command

import (
	"flag"
	"fmt"
	"io"
	"strings"

	"github.com/countersign/countersign/internal/operating/printable"
)

// tasks are the sections of the help. Each command is in one of them.
var tasks = []struct {
	title    string
	commands []string
}{
	{"See what is going on", []string{"status", "list", "counts", "errors", "find", "show", "acts", "console"}},
	{"Repair jobs and outbox messages", []string{"retry", "run", "cancel", "skip"}},
	{"Steer flows (workflows)", []string{"undo", "outcome", "signal", "dismiss"}},
	{"Handle dead letters (DLQ) and calls in doubt", []string{"letters", "replay", "withdraw", "resolve"}},
	{"Control the load", []string{"pause", "resume", "limits"}},
	{"Delete data (retention and GDPR)", []string{"prune", "repair-retention", "erase", "erase-tenant", "close", "drop-observer", "confirm-keys"}},
	{"Maintain the database", []string{"migrate", "verify", "export", "import", "version"}},
}

// terms explain the arguments of the commands.
var terms = []string{
	"A RECORD is a record name, such as job/ID or effect/OWNER/ID: status, list and show print them. The beginning of a job's id will do.",
	"A LIST is jobs, flows, outbox, dead-letters, calls, partitions, schedules, kinds or owners.",
	"A JOB-KIND is the name of a job kind or of a flow. If both have the same name, write job:NAME or flow:NAME.",
}

func (c *call) usage(w io.Writer) {
	program := c.program.Name
	fmt.Fprintf(w, "%s looks after the store of an application.\n", program)
	for _, task := range tasks {
		fmt.Fprintf(w, "\n%s:\n", task.title)
		for _, name := range task.commands {
			one := commandNamed(name)
			summary, _, _ := strings.Cut(one.about, ". ")
			summary = strings.TrimSuffix(summary, ".")
			if one.alias != "" {
				summary += " (alias: " + one.alias + ")"
			}
			fmt.Fprintf(w, "  %s %-18s%s\n", program, name, summary)
		}
	}
	fmt.Fprintf(w, "\nName the database before the other arguments, or set %s or %s.\n", databaseVariable, commonVariable)
	fmt.Fprintln(w, strings.Join(terms, "\n"))
	fmt.Fprintf(w, "%s COMMAND -h has the arguments, an example and the flags.\n", program)
}

// forAnyBackend takes the built-in databases and their flags out of an example.
var forAnyBackend = strings.NewReplacer("-dry-run shop.db", "DATABASE", "shop.db", "DATABASE", "postgres://localhost/shop", "DATABASE", "keys.db", "OTHER_DATABASE")

func (c *call) help(f *flag.FlagSet) {
	synopsis := c.name + " [flags]"
	if c.access != noStore {
		synopsis = strings.TrimSpace(synopsis + " [DATABASE] " + c.command.args)
	}
	example := c.example
	if !c.program.isBuiltin() {
		example = forAnyBackend.Replace(example)
	}
	fmt.Fprintf(c.out, "%s\n\n  %s %s\n\nFor example:\n\n  %s %s %s\n\n", c.about, c.program.Name, synopsis, c.program.Name, c.name, example)
	if c.access != noStore {
		fmt.Fprintf(c.out, "DATABASE is %s.\nThe default is the variable %s, and then %s.\n\n", c.program.DatabaseHelp, databaseVariable, commonVariable)
	}
	f.VisitAll(func(one *flag.Flag) { one.Usage = printable.Advice(one.Usage, c.program.Name) })
	f.SetOutput(c.out)
	f.PrintDefaults()
}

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
