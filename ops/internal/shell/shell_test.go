package shell_test

import (
	"os"
	"os/exec"
	"strings"
	"testing"
	"unicode"

	"github.com/countersign/countersign/ops/internal/shell"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestShellsReadWordsBackExactly(t *testing.T) {
	words := []string{
		"", "plain", "two  spaces", "it's", `back\slash`, `\u00a0`, "=ls", "~", "$HOME", "*", "a!b", "Müller", "\ufffd",
		"Acme\u00a0Ltd", "\u00a0abc", "family\u200d👩", "tag\U000e0067", "line\nbreak\n", "\xff1", "\t" + `it's \n "$HOME" !!`,
	}
	for b := byte(1); b != 0; b++ {
		words = append(words, string([]byte{b}), "a"+string([]byte{b})+"f")
	}
	line := `printf '%s\0'`
	for _, word := range words {
		line += " " + shell.Word(word)
	}
	assert.False(t, strings.ContainsFunc(line, func(r rune) bool { return !unicode.IsPrint(r) }), "a terminal would need escapes")
	for _, program := range []string{"bash", "zsh"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Logf("%s is not installed", program)
			continue
		}
		for _, locale := range []string{"C", "C.UTF-8"} {
			cmd := exec.CommandContext(t.Context(), program, "-c", line)
			cmd.Dir = t.TempDir()
			cmd.Env = append(os.Environ(), "LC_ALL="+locale)
			out, err := cmd.Output()
			require.NoError(t, err, program)
			assert.Equal(t, words, strings.Split(strings.TrimSuffix(string(out), "\x00"), "\x00"), "%s in %s", program, locale)
			t.Logf("%s in the locale %s has read %d words", program, locale, len(words))
		}
	}
}

func TestUsualWordsStayReadable(t *testing.T) {
	for text, want := range map[string]string{
		"job/8f0c": "job/8f0c", "a=b": "a=b", "Müller & Co": "'Müller & Co'", "it's": `'it'\''s'`, "Acme\u00a0Ltd": `$'Acme\xc2\xa0Ltd'`,
	} {
		assert.Equal(t, want, shell.Word(text))
	}
}
