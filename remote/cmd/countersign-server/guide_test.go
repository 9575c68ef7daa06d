package main

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const root = "../../../"

// blocksOf returns the code blocks of a page that are in one language.
func blocksOf(t *testing.T, page, language string) []string {
	t.Helper()
	text, err := os.ReadFile(root + page)
	require.NoError(t, err)
	var blocks []string
	for _, match := range regexp.MustCompile("(?s)```"+language+"\n(.*?)```").FindAllStringSubmatch(string(text), -1) {
		blocks = append(blocks, match[1])
	}
	require.NotEmpty(t, blocks)
	return blocks
}

// The commands run as they are written, except that the server has a free port.
func TestCommandsOfTheReferenceWork(t *testing.T) {
	t.Parallel()
	for _, program := range []string{"sh", "curl", "jq"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skip(program, "is not installed")
		}
	}
	blocks := blocksOf(t, "docs/reference/remote.md", "sh")
	command := regexp.MustCompile(`(?m)^countersign-server (.*) &$`).FindStringSubmatch(blocks[0])
	require.NotNil(t, command)
	s := start(t, withToken, strings.Fields(strings.Replace(command[1], "shop.db", newPath(t, "shop.db"), 1))...)

	script := blocks[1] + blocks[2]
	require.Contains(t, script, "http://"+defaultAddress)
	shell := exec.CommandContext(t.Context(), "sh", "-ec", strings.ReplaceAll(script, "http://"+defaultAddress, s.url))
	shell.Env = []string{"PATH=" + os.Getenv("PATH"), tokenVariable + "=" + token}
	printed, err := shell.CombinedOutput()
	require.NoError(t, err, "%s", printed)
	assert.NotContains(t, string(printed), `"code"`)
	assert.Regexp(t, `"state": ?"completed"`, string(printed))
	assert.Equal(t, "completed", s.job(t, "42")["state"])
}

func TestGuideQuotesTheExamples(t *testing.T) {
	t.Parallel()
	for language, file := range map[string]string{"ts": "typescript/worker.mts", "python": "python/scorer.py"} {
		source, err := os.ReadFile(root + "remote/examples/" + file)
		require.NoError(t, err)
		for _, block := range blocksOf(t, "docs/guides/remote.md", language) {
			assert.Contains(t, strings.Join(strings.Fields(string(source)), " "), strings.Join(strings.Fields(block), " "))
		}
	}
}
