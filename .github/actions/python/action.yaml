# The builds of actions/setup-python are for the runner's C library, which is newer than that of the jobs' containers.
name: python
description: Installs micromamba, and makes conda-forge's Python 3.15 the python3 of the container

runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    # The environment stays off the PATH, where its other programs would hide Debian's.
    - shell: bash
      run: |
        micromamba create --quiet --yes --prefix /opt/python --override-channels --channel conda-forge python=3.15
        ln --symbolic /opt/python/bin/python3 /usr/local/bin/python3
