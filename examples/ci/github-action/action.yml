name: Deploy with Temps
description: Installs the command line of Temps and deploys a directory, or a build that another environment has
inputs:
  packages:
    description: Where the packages of Temps are, such as https://example.com/temps
    required: true
  endpoints:
    description: Nodes of the cluster, such as n1.example.com:7400,n2.example.com:7400
    required: true
  token:
    description: A token with the role deployer
    required: true
  project:
    description: The project
    required: true
  directory:
    description: The directory to deploy
    default: .
  from:
    description: The environment or commit whose build is deployed, in place of the directory
    default: ""
  environment:
    description: The environment
    default: production
runs:
  using: composite
  steps:
    - shell: sh
      run: |
        command -v temps || curl -fsSL "$PACKAGES/install.sh" | sh -s -- --client --prefix "$HOME/.local" "$PACKAGES"
        if [ -n "$FROM" ]; then set -- --from "$FROM"; else set -- "./$DIRECTORY"; fi
        PATH=$HOME/.local/bin:$PATH temps deploy -p "$PROJECT" "$@" -e "$ENVIRONMENT" -y
      env:
        PACKAGES: ${{ inputs.packages }}
        PROJECT: ${{ inputs.project }}
        DIRECTORY: ${{ inputs.directory }}
        FROM: ${{ inputs.from }}
        ENVIRONMENT: ${{ inputs.environment }}
        TEMPS_ENDPOINTS: ${{ inputs.endpoints }}
        TEMPS_TOKEN: ${{ inputs.token }}
