// Package browser tests the console in headless Chromium, and takes its screenshots. Run it with make test-browser.
//
// It is a module of its own, so that the library does not depend on chromedp. The tests need the variable
// COUNTERSIGN_TEST_BROWSER, which names an installed browser. They never download one.
package browser
