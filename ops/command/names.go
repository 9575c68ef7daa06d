package command

import (
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/operating/commandhook"
	"github.com/countersign/countersign/internal/operating/connstring"
)

// anyNames implements [commandhook.Names] for a backend whose names have an unknown format. Whatever is not plainly a file can
// have a password.
type anyNames struct{ program string }

var (
	// isPlainName matches one word, and a path that begins with /, ./ or ../.
	isPlainName = regexp.MustCompile(`^(\.{0,2}/[-\w./]*|[-\w.]*)$`).MatchString
	// hasNetwork matches MySQL's tcp(host)/database.
	hasNetwork = regexp.MustCompile(`\w\(.*\)/`).MatchString
)

func (anyNames) IsDatabase(arg string) bool {
	return strings.Contains(arg, "://") || connstring.HasPassword(arg) || hasNetwork(arg)
}

func (anyNames) HasPassword(text, database string) bool {
	hasCredentials := strings.Contains(database, "@") || connstring.HasPasswordSetting(database)
	return connstring.HasPassword(text) || (hasCredentials && strings.Contains(text, database))
}

func (anyNames) Normalise(name string) (string, error) { return name, nil }

func (anyNames) Check(string) error { return nil }

func (anyNames) Path(name string) string {
	if isPlainName(name) || (exists(name) && !connstring.Is(name)) {
		return name
	}
	return ""
}

func (n anyNames) Hide(text, name string) string {
	const placeholder = "DATABASE"
	if name == "" || n.Path(name) != "" {
		return text
	}
	text = strings.NewReplacer(strconv.Quote(name), placeholder, name, placeholder).Replace(text)
	return connstring.HidePassword(text, name, n.program)
}

func (anyNames) Patience(string) time.Duration { return commandhook.Patience }

// isFilePath reports whether an argument names a file together with its folder, as ./shop does. The file must exist,
// because the name of a job kind can have a slash too.
func isFilePath(arg string) bool {
	info, err := os.Stat(arg)
	return err == nil && info.Mode().IsRegular() && filepath.Base(arg) != arg
}

// isLocalFile reports whether a word without a folder names a file in the working directory.
func isLocalFile(word string) bool { return filepath.Base(word) == word && isFilePath("./"+word) }
