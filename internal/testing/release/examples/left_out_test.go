//go:build unix && releases

package examples

// leftOut has the release's tests that fail although no user's program would, for example because they expect a fault
// that is now fixed. A key is a package's folder, a dot and a name, as in "flow.ExampleSleep". Its value is the reason.
var leftOut = map[string]string{}
