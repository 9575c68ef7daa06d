package command

import (
	"context"
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/operating/connstring"
	"github.com/countersign/countersign/ops/internal/filterfield"
)

// A slip is a mistake that package flag accepts. Most come from a variable that is not set: in quotes it is an empty
// value, and without quotes its flag takes the next word. A command that changes something refuses a slip before its
// first change. The form -flag=VALUE can't take the next word, so it is the way to pass a value that looks like one.

// isNarrowingFlag reports whether a flag limits the records that a command changes. An empty value would lift that
// limit. The flag of a search refuses an empty value by itself.
func isNarrowingFlag(name string) bool {
	isField := func(field filterfield.Field) bool { return field.Name == name && !field.IsSearch }
	return name == "seen" || slices.ContainsFunc(filterfield.All, isField)
}

// A typedFlag is one use of a flag that takes a value.
type typedFlag struct {
	name, value string
	isSeparate  bool // the value is the next word, as in -reason WHY
}

// typedFlags returns the flags that take a value, in words that f has parsed.
func typedFlags(f *flag.FlagSet, words []string) []typedFlag {
	var typed []typedFlag
	for i := 0; i < len(words); i++ {
		name, value, hasValue := splitFlag(words[i])
		if known := f.Lookup(name); known == nil || isSwitch(known) {
			continue
		}
		if !hasValue {
			i++
			value = words[i]
		}
		typed = append(typed, typedFlag{name: name, value: value, isSeparate: !hasValue})
	}
	return typed
}

// isChange reports whether the call can change something, or is the dry run of a change.
func (c *call) isChange() bool {
	if c.onlyReads != nil && c.onlyReads(&c.options) {
		return false
	}
	return c.access == Write || c.access == itself
}

// checkWords refuses the slips that show in a single flag or argument.
func (c *call) checkWords() error {
	for _, f := range c.typed {
		if isBlank(f.value) && isNarrowingFlag(f.name) {
			return c.misused("-" + f.name + " is empty: give it a value, or leave it out")
		}
		if next := c.resembledFlag(f.value); f.isSeparate && next != "" {
			return c.lacksValue(f, "-"+next)
		}
	}
	for _, arg := range c.args {
		if isBlank(arg) {
			return c.misused("an argument is empty: give it a value, or leave it out")
		}
		if arg == countersign.JobSubject+"/" {
			return c.misused("the argument job/ has no id: give it one, or leave it out")
		}
		if name := c.resembledFlag(arg); name != "" && !isDataFile(arg) {
			return c.misused(fmt.Sprintf("an argument looks like the flag -%s: type that flag with a plain hyphen", name))
		}
	}
	return nil
}

func isBlank(text string) bool { return strings.TrimSpace(text) == "" }

// isDash matches the hyphen, and the characters into which word processors and chats turn it.
func isDash(r rune) bool { return unicode.Is(unicode.Pd, r) || r == '\u2212' }

// resembledFlag returns the flag that a word looks like, whatever its dashes, case and outer spaces, or "". The flags
// of all commands count, because whoever types -dry-run expects no change, also from a command without that flag. Other
// words that begin with a hyphen are values, such as -5 or a random id.
func (c *call) resembledFlag(word string) string {
	word = strings.ToLower(strings.TrimSpace(word))
	if strings.IndexFunc(word, isDash) != 0 {
		return ""
	}
	names := []string{"h", "help"}
	for i := range commands {
		other := call{command: &commands[i], program: c.program}
		other.flagSet().VisitAll(func(f *flag.Flag) { names = append(names, f.Name) })
	}
	typed, _, _ := strings.Cut(word, "=")
	for _, name := range names {
		if withoutDashes(name) == withoutDashes(typed) {
			return name
		}
	}
	return ""
}

func withoutDashes(word string) string {
	return strings.Join(strings.FieldsFunc(word, func(r rune) bool { return isDash(r) || r == '_' }), "")
}

// plainWord matches a value that a message can repeat: it needs no quotes in a shell, and has no room for a password.
var plainWord = regexp.MustCompile(`^[\pL\pN_./-]+$`)

// lacksValue returns the error for a flag that has taken the next word. next describes that word.
func (c *call) lacksValue(f typedFlag, next string) error {
	shown := "VALUE"
	if plainWord.MatchString(f.value) {
		shown = f.value
	}
	return c.misused(fmt.Sprintf("-%s has no value, because %s follows it: if that is the value, write -%s=%s",
		f.name, next, f.name, shown))
}

// freeTexts returns the flags that have taken the next word, and that accept any word without selecting by it.
func (c *call) freeTexts() []typedFlag {
	return slices.DeleteFunc(slices.Clone(c.typed), func(f typedFlag) bool {
		isOutcome := f.name == "error" && c.failure != ""
		isFree := isOutcome || f.name == "reason" || f.name == "operator" || f.name == "tables"
		return !isFree || !f.isSeparate
	})
}

// checkLostDatabase refuses a flag that has taken the database for its value. The command would change the database of
// the environment instead.
func (c *call) checkLostDatabase() error {
	if c.named {
		return nil
	}
	for _, f := range c.freeTexts() {
		// For another backend, any URL can be a database. A reason is often the URL of a ticket.
		isBuiltinName := c.program.isBuiltin() && c.names.IsDatabase(f.value) && !strings.Contains(f.value, " ")
		if (isBuiltinName || isDataFile(f.value)) && !isEmptyFile(f.value) {
			return c.lacksValue(f, "a database")
		}
	}
	return nil
}

// isDataFile reports whether a word names a file that could be a database. It only serves to find slips.
func isDataFile(word string) bool {
	info, err := os.Stat(word)
	return err == nil && info.Mode().IsRegular() && info.Mode()&0o111 == 0
}

// isEmptyFile reports whether a name is that of a file without content, such as the flag file of a maintenance page.
func isEmptyFile(name string) bool {
	info, err := os.Stat(name)
	return err == nil && info.Mode().IsRegular() && info.Size() == 0
}

// checkLostArgument refuses a flag that has taken the list or the job kind of a bulk action for its value. The action
// would take the records of all lists and job kinds instead.
func (c *call) checkLostArgument(ctx context.Context) error {
	if len(c.args) > 0 {
		return nil
	}
	for _, f := range c.freeTexts() {
		if f.name == "tables" { // the store has opened, so its tables have this name
			continue
		}
		if kindNamed(f.value) != "" {
			return c.lacksValue(f, fmt.Sprintf("the list %q", f.value))
		}
		if c.filterFlags.Trigger != "" || c.filterFlags.Name != "" { // an argument could name no other job kind
			continue
		}
		isKind, err := c.namesJobKind(ctx, f.value)
		if err != nil {
			return err
		}
		if isKind {
			return c.lacksValue(f, fmt.Sprintf("the job kind %q", f.value))
		}
	}
	return nil
}

// namesJobKind reports whether any text is the name or the subject of a job kind.
func (c *call) namesJobKind(ctx context.Context, text string) (bool, error) {
	if isSubject(text) {
		return kindOf(countersign.Subject(text)) == countersign.TriggerSubject, nil
	}
	if countersign.CheckIdentity("job kind", text) != nil {
		return false, nil
	}
	return c.hasTrigger(ctx, text)
}

// checkNewDatabase refuses to create a database whose name is a slip.
func (c *call) checkNewDatabase() error {
	name := c.names.Path(c.database)
	if name == "" && !connstring.Is(c.database) { // of another backend
		name = c.database
	}
	if name == "" || exists(name) {
		return nil
	}
	isFlag := c.definedFlags.Lookup(name) != nil // it has lost its hyphen
	if isFlag || connstring.IsSlip(name) {
		return c.misused(fmt.Sprintf("%q: %v", name, connstring.ErrSlip))
	}
	return nil
}
