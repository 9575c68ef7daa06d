package errorgroup

import (
	"cmp"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"
)

const (
	stackStart = "\ngoroutine "

	// panicked and a function end the text of a panic. Whoever shortens an error keeps its end, so the name outlasts the stack.
	panicked = "panicked"
	inMarker = panicked + " in "
)

// functionNames matches what [PanickingFunction] returns.
var functionNames = regexp.MustCompile(`^\S+\.\S*[^\s,;:](, called by \S+\.\S*[^\s,;:])?`)

// DescribePanic returns the text of a panic: its value, the stack that runtime/debug has returned, and the function.
func DescribePanic(value any, stack []byte) string {
	text := fmt.Sprintf("%v\n%s", value, stack)
	if function := findFunction(string(stack)); function != "" {
		return text + inMarker + function
	}
	return text
}

// PanickingFunction returns the function in which the panic of an error has happened, or "" if the error does not tell. If that function
// is not the user's own, the result also has the one that has called it, as in "strings.Repeat, called by shop.pad".
func PanickingFunction(text string) string {
	_, function, _ := splitPanic(text)
	return function
}

// SplitStack returns an error without its stack, and the stack. The first result names the function that has panicked.
func SplitStack(text string) (message, stack string) {
	message, function, stack := splitPanic(text)
	if function == "" || stack == "" {
		return strings.TrimSuffix(text, "\n"+stack), stack
	}
	return withFunction(message, function), stack
}

func withFunction(message, function string) string { return message + " (in " + function + ")" }

// splitPanic returns the parts of an error. Any other than that of a panic has only a message.
func splitPanic(text string) (message, function, stack string) {
	message, _, hasStack := strings.Cut(text, stackStart)
	if hasStack {
		stack = text[len(message)+1:]
	}
	if at := strings.LastIndex(text, inMarker); at >= 0 {
		function = functionNames.FindString(text[at+len(inMarker):])
	}
	if function == "" { // an earlier release has stored only the stack
		return message, findFunction(stack), stack
	}
	return strings.Replace(message, inMarker+function, panicked, 1), function, stack
}

// A frame is a call in a stack.
type frame struct {
	function string // with the path of its package
	file     string
}

// findFunction is [PanickingFunction] for a stack. The rest of a stack differs with the path that has led there, and its line numbers
// with each deployment.
func findFunction(stack string) string {
	frames := framesOfPanic(stack)
	first := func(isWanted func(frame) bool) string {
		if at := slices.IndexFunc(frames, isWanted); at >= 0 {
			return path.Base(frames[at].function)
		}
		return ""
	}
	site := first(func(f frame) bool { return !f.isRuntime() })
	own := cmp.Or(
		first(func(f frame) bool { return !f.isStandard() && !f.isLibrary() && !f.isDependency() }),
		first(func(f frame) bool { return !f.isStandard() && !f.isLibrary() }), // go install gives the program's own files a version too
	)
	if own == "" || own == site {
		return site
	}
	return site + ", called by " + own
}

// framesOfPanic returns the calls that have led to a panic, the innermost first.
func framesOfPanic(stack string) (frames []frame) {
	// If a deferred function has panicked again, the first panic is the lowest.
	at := strings.LastIndex(stack, "\npanic(")
	if at < 0 {
		return nil
	}
	_, rest, _ := strings.Cut(stack[at+1:], "\n")
	for line := range strings.Lines(rest) {
		arguments := strings.LastIndexByte(line, '(')
		switch {
		case strings.Contains(line, ellipsis), strings.HasPrefix(line, "created by "): // the store has cut the stack, or it has ended
			return frames
		case line[0] == '\t' && len(frames) > 0:
			frames[len(frames)-1].file = line
		case line[0] != '\t' && arguments > 0:
			frames = append(frames, frame{function: line[:arguments]})
		}
	}
	return frames
}

func (f frame) isRuntime() bool {
	return strings.HasPrefix(f.function, "runtime.") || strings.HasPrefix(f.function, "internal/")
}

// standardFolders are the first elements of the paths of Go's own packages. A missing dot does not tell them from a module such as "shop".
var standardFolders = strings.Fields(`archive bufio bytes cmp compress container context crypto database debug embed encoding errors expvar
	flag fmt go hash html image index internal io iter log maps math mime net os path plugin reflect regexp runtime slices sort strconv
	strings structs sync syscall testing text time unicode unique vendor weak`)

func (f frame) isStandard() bool {
	folder, _, hasSlash := strings.Cut(f.function, "/")
	if !hasSlash {
		folder, _, _ = strings.Cut(folder, ".")
	}
	return slices.Contains(standardFolders, folder)
}

// isLibrary is false for the library's tests, which play the user.
func (f frame) isLibrary() bool {
	return strings.HasPrefix(f.function, "github.com/countersign/countersign") && !strings.Contains(f.file, "_test.go:")
}

func (f frame) isDependency() bool {
	return strings.Contains(f.file, "@v") || strings.Contains(f.file, "/vendor/")
}
