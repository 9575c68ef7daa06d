package main

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/generated"
	"github.com/stretchr/testify/require"
)

const (
	referencePage    = "../../docs/reference/command.md"
	maxCommandsInRow = 4
)

var (
	taskInHelp    = regexp.MustCompile(`(?m)^([A-Z].*):\n((?:  countersign .*\n)+)`)
	commandInTask = regexp.MustCompile(`(?m)^  countersign (\S+)`)
	aliasInTask   = regexp.MustCompile(`(?m)^  countersign (\S+) .*\(alias: (\w+)\)$`)
	argsInHelp    = regexp.MustCompile(`(?m)^  countersign \S+ \[flags\](?: \[DATABASE\])?(.*)$`)
	flagInHelp    = regexp.MustCompile(`(?m)^  (-\S+).*\n((?:    \t.*\n)+)`)
	loginDefault  = regexp.MustCompile(` \(default ".*"\)$`)
)

// commonFlags are on the page once, in a table of their own.
var commonFlags = []string{"-json", "-tables", "-dry-run", "-reason", "-seen"}

type describedFlag struct{ name, usage string }

func helpText(t *testing.T, args ...string) string {
	t.Helper()
	code, out, errs := runCommand(t, "", append(args, "-h")...)
	require.Zero(t, code, errs)
	return out
}

// flagsInHelp returns the flags of one command, except the common ones.
func flagsInHelp(help string) []describedFlag {
	var flags []describedFlag
	for _, match := range flagInHelp.FindAllStringSubmatch(help, -1) {
		name, usage := match[1], strings.Join(strings.Fields(match[2]), " ")
		if name == "-operator" { // the default depends on who runs the test
			usage = loginDefault.ReplaceAllString(usage, "")
		}
		if !slices.Contains(commonFlags, name) {
			flags = append(flags, describedFlag{name, usage})
		}
	}
	return flags
}

func flagTable(commandsByFlag map[describedFlag][]string) string {
	byNameAndUsage := func(a, b describedFlag) int {
		return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(a.usage, b.usage))
	}
	var rows [][]string
	for _, flag := range slices.SortedFunc(maps.Keys(commandsByFlag), byNameAndUsage) {
		commands := commandsByFlag[flag]
		if len(commands) > maxCommandsInRow {
			commands = append(commands[:maxCommandsInRow], "…")
		}
		rows = append(rows, []string{"`" + flag.name + "`", strings.Join(commands, ", "), flag.usage})
	}
	return generated.Table([]string{"flag", "commands", "meaning"}, rows)
}

func TestCommandReferenceIsGenerated(t *testing.T) {
	overview := helpText(t)
	aliases := map[string]string{}
	for _, match := range aliasInTask.FindAllStringSubmatch(overview, -1) {
		aliases[match[1]] = " Its alias is `" + match[2] + "`."
	}
	var sections []string
	commandsByFlag := map[describedFlag][]string{}
	for _, task := range taskInHelp.FindAllStringSubmatch(overview, -1) {
		var rows [][]string
		for _, match := range commandInTask.FindAllStringSubmatch(task[2], -1) {
			name := match[1]
			help := helpText(t, name)
			about, _, _ := strings.Cut(help, "\n\n")
			args := argsInHelp.FindStringSubmatch(help)[1]
			rows = append(rows, []string{"`" + name + args + "`", about + aliases[name]})
			for _, flag := range flagsInHelp(help) {
				commandsByFlag[flag] = append(commandsByFlag[flag], name)
			}
		}
		sections = append(sections, "### "+task[1]+"\n\n"+generated.Table([]string{"command", "what it does"}, rows))
	}
	require.NotEmpty(t, sections)
	generated.Check(t, referencePage, "commands", strings.Join(sections, "\n"))
	generated.Check(t, referencePage, "flags", flagTable(commandsByFlag))
}
