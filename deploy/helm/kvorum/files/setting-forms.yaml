# What the value of a setting must look like, by the first word of its placeholder in settings.yaml. Other values, such
# as paths and lists, are left to the member. `deploy/helm/test/run settings` compares these with the program.
BOOL:
  pattern: '(?i)true|false|t|f|1|0'
  advice: true or false
"N":
  pattern: '\+?[0-9]+'
  advice: a whole number
YEARS:
  pattern: '\+?[0-9]+'
  advice: a whole number of years
SIZE:
  pattern: '0|[1-9][0-9]{3,}|[0-9]+(\.[0-9]*)? ?([kKMGTP]|(?i:b|[kmgtp](b|ib?)))'
  advice: a number and a unit, such as 64MiB, 8Gi or 8GB
DURATION:
  pattern: '[0-9]+(\.[0-9]*)?|([0-9]+(\.[0-9]*)? ?(us|ms|s|m|h|d|w|(sec|second|min|minute|hr|hour|day|week)s?) ?)+'
  advice: a number and a unit, such as 750ms, 90s or 24h
LEVEL:
  pattern: '(?i)error|warn|info|debug|trace|[1-5]'
  advice: error, warn, info, debug or trace
X.Y.Z:
  pattern: '(0|[1-9][0-9]*)(\.(0|[1-9][0-9]*)){2}'
  advice: a version, such as 3.6.0
text:
  pattern: 'text|json'
  advice: text or json
continue:
  pattern: 'continue|refuse'
  advice: continue or refuse
TLS1.2:
  pattern: '(?i)TLS1\.[23]'
  advice: TLS1.2 or TLS1.3
