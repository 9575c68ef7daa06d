// Package sqlitename reads the name of a SQLite database: a path, or what people give to sql.Open
// for modernc's, mattn's, glebarez' or ncruces' driver.
package sqlitename

import (
	"fmt"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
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

// shorthands are the parameters of mattn's driver that stand for a pragma.
var shorthands = map[string]string{
	"_auto_vacuum":              "auto_vacuum",
	"_vacuum":                   "auto_vacuum",
	"_busy_timeout":             "busy_timeout",
	"_timeout":                  "busy_timeout",
	"_cache_size":               "cache_size",
	"_case_sensitive_like":      "case_sensitive_like",
	"_cslike":                   "case_sensitive_like",
	"_defer_foreign_keys":       "defer_foreign_keys",
	"_defer_fk":                 "defer_foreign_keys",
	"_foreign_keys":             "foreign_keys",
	"_fk":                       "foreign_keys",
	"_ignore_check_constraints": "ignore_check_constraints",
	"_journal_mode":             "journal_mode",
	"_journal":                  "journal_mode",
	"_locking_mode":             "locking_mode",
	"_locking":                  "locking_mode",
	"_query_only":               "query_only",
	"_recursive_triggers":       "recursive_triggers",
	"_rt":                       "recursive_triggers",
	"_secure_delete":            "secure_delete",
	"_synchronous":              "synchronous",
	"_sync":                     "synchronous",
	"_writable_schema":          "writable_schema",
}

// pragmaText matches name(value), name=value and name, also with the schema main in front.
var pragmaText = regexp.MustCompile(`^\s*(?i:main\.)?(\w+)\s*(?:\(([^;]*)\)|=([^;]*))?\s*$`)

func (n *Name) setAll(parameters url.Values) error {
	if slices.Contains(parameters["mode"], "memory") || slices.Contains(parameters["vfs"], "memdb") {
		return errInMemory
	}
	for _, key := range slices.Sorted(maps.Keys(parameters)) {
		for _, value := range parameters[key] {
			if err := n.set(key, value); err != nil {
				return err
			}
		}
	}
	return nil
}

func (n *Name) set(key, value string) error {
	if pragma, isShorthand := shorthands[key]; isShorthand {
		return n.setPragma(pragma + "=" + value)
	}
	switch key {
	case "_pragma":
		return n.setPragma(value)
	case "mode":
		return n.setMode(value)
	case "_txlock":
		return n.setChoice(key, strings.ToLower(value), "deferred", "immediate", "exclusive")
	case "_time_format":
		return n.setChoice(key, value, "sqlite", "datetime", "string_no_monotonic")
	case "_time_integer_format":
		return n.setChoice(key, value, "unix", "unix_milli", "unix_micro", "unix_nano")
	case "_inttotime", "_texttotime", "_dqs", "_defensive", "_error_rc":
		return n.setChoice(key, strings.ToLower(value), "0", "1", "f", "t", "false", "true")
	case "_timezone", "_loc":
		return n.setTimeZone(value)
	case "cache", "_mutex", "_stmt_cache_size": // they are about speed, and a shared cache would lock tables
	case "parseTime": // MySQL's, often copied along
	case "immutable", "nolock":
		if !isOff(value) {
			return malformed("has the parameter %s, and a store needs SQLite's locks", key)
		}
	default:
		return malformed("has the parameter %.40q, which Open does not know: remove it, or pass your *sql.DB to New", key)
	}
	return nil
}

// setChoice checks a parameter of the driver, which would report a wrong one as a failure to connect.
func (n *Name) setChoice(key, value string, choices ...string) error {
	if !slices.Contains(choices, value) {
		return malformed("has a %s that is none of %s", key, strings.Join(choices, ", "))
	}
	n.Driver.Set(key, value)
	return nil
}

func (n *Name) setTimeZone(zone string) error {
	if strings.EqualFold(zone, "auto") {
		zone = "Local"
	}
	if _, err := time.LoadLocation(zone); err != nil {
		return malformed("has an unknown time zone")
	}
	n.Driver.Set("_timezone", zone)
	return nil
}

func (n *Name) setMode(mode string) error {
	switch mode {
	case "ro":
		n.IsReadOnly = true
	case "rw":
		n.MustExist = true
	case "rwc":
	default:
		return malformed("has a mode that is not ro, rw or rwc")
	}
	return nil
}

func (n *Name) setPragma(text string) error {
	parts := pragmaText.FindStringSubmatch(text)
	if parts == nil {
		return malformed("has a pragma that is not written as name(value)")
	}
	pragma := strings.ToLower(parts[1])
	value := strings.TrimSpace(parts[2] + parts[3])
	word := strings.ToLower(strings.Trim(value, `'"`))
	switch pragma {
	case "busy_timeout":
		milliseconds, err := strconv.ParseInt(word, 10, 32)
		if err != nil {
			return malformed("has a busy_timeout that is not a number of milliseconds")
		}
		n.BusyTimeout = time.Duration(max(milliseconds, 0)) * time.Millisecond
	case "query_only":
		n.IsReadOnly = n.IsReadOnly || !isOff(word)
	case "journal_mode": // the store turns it on, and knows how to wait for other processes
		if word != "wal" {
			return malformed("has a journal_mode other than WAL, which a store needs")
		}
	case "locking_mode":
		if word != "normal" {
			return malformed("has a locking_mode other than NORMAL, and a store needs several connections")
		}
	case "key", "hexkey", "textkey", "rekey":
		return malformed("has a key, and the driver does not encrypt files")
	default:
		n.Pragmas[pragma] = value
	}
	return nil
}

func isOff(value string) bool {
	return slices.Contains([]string{"", "0", "no", "off", "false"}, strings.ToLower(value))
}
