package tutorial

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var fencedBlock = regexp.MustCompile("(?ms)^(?:<!-- tutorial: (\\S+) -->\n)?```(\\w*)\n(.*?)^```$")

// A block is code in the page. Its language says what a reader does with it:
//
//   - go: create the file that the comment above it names.
//   - diff: change that file. A line "@@" separates the places.
//   - console: run each line that begins with "$ ". The lines after it are its output, where " …" leaves out the rest.
//   - text: find these lines in the log of the service.
type block struct {
	file     string
	language string
	text     string
}

func readBlocks(t *testing.T) []block {
	page, err := os.ReadFile(root + "/docs/tutorial.md")
	require.NoError(t, err)
	var blocks []block
	for _, match := range fencedBlock.FindAllStringSubmatch(string(page), -1) {
		blocks = append(blocks, block{file: match[1], language: match[2], text: match[3]})
	}
	require.Len(t, blocks, strings.Count(string(page), "```")/2, "every block is understood")
	return blocks
}

// applyDiff returns the changed text. Each place must be found exactly once, or a reader would have to guess.
func applyDiff(t *testing.T, text, diff string) string {
	for hunk := range strings.SplitSeq(diff, "@@\n") {
		var before, after strings.Builder
		for line := range strings.Lines(hunk) {
			if line[0] != '+' {
				before.WriteString(line[1:])
			}
			if line[0] != '-' {
				after.WriteString(line[1:])
			}
		}
		require.Equal(t, 1, strings.Count(text, before.String()), "the place of\n%s", hunk)
		text = strings.Replace(text, before.String(), after.String(), 1)
	}
	return text
}

// A command is a line for the shell, and the beginning of what it prints.
type command struct {
	line   string
	output string
}

func parseCommands(t *testing.T, text string) []command {
	var commands []command
	for line := range strings.Lines(text) {
		if typed, isCommand := strings.CutPrefix(line, "$ "); isCommand {
			commands = append(commands, command{line: strings.TrimSpace(typed)})
			continue
		}
		require.NotEmpty(t, commands, "output without a command: %s", line)
		commands[len(commands)-1].output += strings.TrimSuffix(line, " …\n")
	}
	return commands
}
