// Removes the cluster at the end of the job, whether the job passed, failed or was cancelled.
'use strict'

const { run, step } = require('./runner.js')

step(() => {
  const { STATE_drillyard: drillyard, STATE_home: home, STATE_name: name } = process.env
  if (!name) return // the action failed before it could start a cluster
  process.env.DRILLYARD_HOME = home
  const failure = `could not remove cluster ${name}; see the output above`
  run(drillyard, ['down', `--name=${name}`, '--delete-data', '--if-exists'], { failure })
})
