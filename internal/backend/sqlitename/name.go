// Package sqlitename reads the name of a SQLite database: a path, or what people give to sql.Open
// for modernc's, mattn's, glebarez' or ncruces' driver.
package sqlitename

import (
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
)

// A Name is a file, and how to open it.
type Name struct {
	Path string
	// Shadows is the file that sql.Open would take, if Path is an existing file whose name has parameters.
	Shadows string

	IsReadOnly  bool
	MustExist   bool
	BusyTimeout time.Duration     // 0 if the name has none
	Pragmas     map[string]string // values by lower-case name
	Driver      url.Values        // parameters for modernc's driver, without pragmas
}

// Parse returns a [*countersign.MalformedError] for a database in memory, and for parameters that are
// unknown or with which a store can't keep its guarantees. No error has a parameter's value, which may be a key.
func Parse(text string) (Name, error) {
	if strings.ContainsRune(text, 0) {
		return Name{}, malformed("contains a NUL byte")
	}
	path, query, err := split(text)
	if scheme.MatchString(text) && existing(text) == "" && existing(path) == "" {
		return Name{}, malformed("begins with %q: leave that out, as in shop.db or /folder/shop.db", scheme.FindString(text))
	}
	if text != path && isFileName(text) {
		return Name{Path: text, Shadows: existing(path)}, nil
	}
	if err != nil {
		return Name{}, err
	}
	if path == "" || path == ":memory:" {
		return Name{}, errInMemory
	}
	parameters, err := url.ParseQuery(query)
	if err != nil {
		return Name{}, malformed("has parameters that are not written as in a URL")
	}
	name := Name{Path: path, Pragmas: map[string]string{}, Driver: url.Values{}}
	return name, name.setAll(parameters)
}

// ReadOnly returns a name for the same file and parameters, with mode=ro. Its errors are those of [Parse].
func ReadOnly(text string) (string, error) {
	name, err := Parse(text)
	if err != nil {
		return "", err
	}
	parameters := url.Values{}
	if name.Path != text {
		_, query, _ := split(text) // Parse has read both
		parameters, _ = url.ParseQuery(query)
	}
	parameters.Set("mode", "ro")
	return "file:" + url.PathEscape(name.Path) + "?" + parameters.Encode(), nil
}

// scheme matches the URLs of ORMs and migration tools. They disagree on whether sqlite:///shop.db is in the root folder.
var scheme = regexp.MustCompile(`^(?i:sqlite3?):/{0,2}`)

var errInMemory = malformed("is not that of a file; for a store in memory use package store/memory")

func malformed(format string, args ...any) error {
	return &countersign.MalformedError{Field: "path", Reason: fmt.Sprintf(format, args...)}
}

// split cuts a name as the drivers do. Only a URI has escapes and a fragment.
func split(text string) (path, query string, err error) {
	uri, isURI := strings.CutPrefix(text, "file:")
	if !isURI {
		path, query, _ = strings.Cut(text, "?")
		return path, query, nil
	}
	uri, _, _ = strings.Cut(uri, "#")
	path, query, _ = strings.Cut(uri, "?")
	if rest, hasHost := strings.CutPrefix(path, "//"); hasHost {
		path = strings.TrimPrefix(rest, "localhost")
		if !strings.HasPrefix(path, "/") {
			return "", "", malformed("is a URI with a host: write file:shop.db or file:///folder/shop.db")
		}
	}
	path, err = url.PathUnescape(path)
	if err != nil || strings.ContainsRune(path, 0) {
		return "", "", malformed("is a URI with a wrong escape: write %% as %%25")
	}
	if local := strings.TrimPrefix(path, "/"); filepath.VolumeName(local) != "" { // as in /C:/shop.db
		path = local
	}
	return path, query, nil
}

var extensions = []string{".db", ".db3", ".sqlite", ".sqlite3"}

// isFileName reports whether text is a file's name as it stands, although sql.Open would cut it.
func isFileName(text string) bool {
	if existing(text) != "" {
		return true
	}
	_, query, _ := strings.Cut(text, "?")
	if strings.HasPrefix(text, "file:") || query == "" {
		return false
	}
	folder := filepath.Dir(text)
	if strings.Contains(folder, "?") && existing(folder) != "" {
		return true
	}
	return !strings.Contains(query, "=") || slices.Contains(extensions, strings.ToLower(filepath.Ext(query)))
}

// existing returns path if there is something at it, or else "".
func existing(path string) string {
	if _, err := os.Lstat(path); err != nil {
		return ""
	}
	return path
}
