# Summarises the output of `cargo test -- --show-output`. A test that passed but printed that it did not run is skipped.
/^ *Running / { suite = $NF; gsub(/^.*\/|-[0-9a-f]+\.exe\)$/, "", suite) }
/^test result: / { passed += $4; failed += $6 }
/^test .* \.\.\. ignored/ {
    reason = $0
    sub(/^.* \.\.\. ignored,? ?/, "", reason)
    skipped[++count] = suite " " $2 ": " (reason == "" ? "ignored on every system" : reason)
}
/^test .* \.\.\. FAILED/ { print "FAILED  " suite " " $2 }
/^---- .* stdout ----$/ { test = $2 }
/^(successes|failures):$/ { test = "" }
test != "" && /NOT run|^skipped: / {
    skipped[++count] = suite " " test ": " $0
    passed--
    test = ""
}
END {
    for (i = 1; i <= count; i++) print "skipped " skipped[i]
    printf "%d tests passed, %d failed, %d skipped\n", passed, failed, count
    exit failed > 0 || passed == 0
}
