// Package lockstep keeps the library and its nested modules at one release. They share internal packages, whose
// meaning can change without a change of their signatures.
package lockstep

// UpdateAllCountersignModulesTogether016 is named by each nested module, and renamed by each release. So a mix of
// releases fails to compile, with an error that says what to do.
const UpdateAllCountersignModulesTogether016 = true
